// The renderer, the graph and the bundler, without a server.

import { expect, test } from "@playwright/test";
import { bundle } from "../bundle.js";
import { button } from "./fixtures.js";

const bundled = (contents) =>
  bundle({ stdin: { contents, loader: "tsx", resolveDir: "." }, jsx: "automatic", jsxImportSource: "./src/ui" });

/** Renders a component with this body, and returns the function that sets its `state`. */
async function mount(page, initial, body, declarations = "") {
  const content = await bundled(`
    import { render, useEffect, useRef, useState } from "./src/ui";
    ${declarations}
    function App() {
      const [state, set] = useState(${JSON.stringify(initial)});
      window.set = set;
      return ${body};
    }
    render(<App />, document.body);`);
  await page.addScriptTag({ content });
  return (state) => page.evaluate((it) => window.set(it), state);
}

test("keyed rows keep their nodes, state, focus and caret in any order", async ({ page }) => {
  const row = `function Row({ name }) {
    const [text, setText] = useState(name);
    return <><b>{text}</b><input id={name} value={text} onInput={(it) => setText(it.target.value)} /></>;
  }`;
  const set = await mount(page, "abcd", "<p>({[...state].map((it) => <Row key={it} name={it} />)})</p>", row);
  await page.locator("#c").press("Home");
  let typed = "";
  for (const [index, order] of ["cabd", "abdc", "dcba", "xcyd", "c", "aacb", "baca", "dc"].entries()) {
    await set(order);
    await page.keyboard.type(`${index}`);
    typed += index;
    await expect(page.locator("p")).toHaveText(`(${order.replace("c", `${typed}c`)})`);
  }
  await set("");
  await set("c");
  await expect(page.locator("p")).toHaveText("(c)");
});

test("controls and attributes follow the state, and what the user has opened or selected stays", async ({ page }) => {
  const body = `<>
    {state && <hr />}
    <select value={state ? "b" : "a"}><option>a</option>{state && <option>b</option>}</select>
    <input type="checkbox" checked={state} onChange={() => set(true)} />
    <button disabled={state} aria-pressed={state} {...(state && { title: "t" })}>{0}{null}{"<hr>"}</button>
    <details><summary>more</summary><p>text</p>{{ type: "hr", props: {} }}</details>
  </>`;
  const set = await mount(page, false, body);
  const html = () => page.locator("button").evaluate((it) => it.outerHTML);
  await page.getByText("more").click();
  await page.getByRole("checkbox").check();
  await expect(page.locator("select")).toHaveValue("b");
  expect(await html()).toBe('<button aria-pressed="true" disabled="" title="t">0&lt;hr&gt;</button>');
  await page.locator("p").evaluate((it) => getSelection().setBaseAndExtent(it.firstChild, 1, it.firstChild, 3));
  await set(false);
  expect(await html()).toBe('<button aria-pressed="false">0&lt;hr&gt;</button>');
  expect(await page.evaluate(() => `${getSelection()}`)).toBe("ex");
  await expect(page.getByRole("checkbox")).not.toBeChecked();
  await expect(page.locator("p")).toBeVisible();
  await expect(page.locator("hr")).toHaveCount(0);
});

test("effect is cleaned up once, while its element is there, even if another component fails", async ({ page }) => {
  const parts = `window.log = [];
    onerror = () => log.push("error");
    const Failing = () => JSON.parse("");
    function Child({ input }) {
      const ref = useRef(null);
      const note = (verb) => log.push(ref.current.isConnected && verb + input);
      useEffect(() => (note("start "), () => note("stop ")), [input]);
      return <p ref={ref} />;
    }`;
  const set = await mount(
    page,
    "a1",
    "state ? <div><Child key={state[0]} input={state[1]} /></div> : <Failing />",
    parts,
  );
  for (const state of ["a1 again", "a2", "b2", "", "b3"]) await set(state);
  expect(await page.evaluate(() => window.log.join())).toBe(
    "start 1,stop 1,start 2,stop 2,start 2,error,stop 2,start 3",
  );
});

test("graph has axes, gaps, values under the pointer, and lines that can be hidden", async ({ page }) => {
  const parts = `import { Graph } from "./src/parts/graph";
    import { times } from "./src/history";
    times.push(0, 10, 20, 30, 40);`;
  await page.addStyleTag({ path: "src/style.css" });
  await mount(page, { a: [1234, 4000, null, 0, 7], b: [3, 3, 3, 3, 3] }, '<Graph title="t" lines={state} />', parts);
  await expect(page.locator(".value")).toHaveText(["0", "1K", "2K", "3K", "4K"]);
  await expect(page.locator(".time")).toHaveText(Array(9).fill(/^\d\d:\d\d:\d[05]$/));
  await expect(page.locator(".line").first()).toHaveAttribute("d", /^(M[\d.,]+h0L[\d.,]+){2}$/);
  await page.getByRole("img").hover({ position: { x: 60, y: 50 } });
  await expect(page.locator(".legend > *")).toHaveText([/:00$/, "a: 1,234", "b: 3"]);
  await page.getByRole("img").hover();
  await expect(page.locator(".legend > *")).toHaveText([/:20$/, "a: –", "b: 3"]);
  await page.mouse.move(0, 500);
  await button(page, "a: 7").click();
  await expect(page.locator(".value")).toHaveText(["0", "1", "2", "3"]);
  await page.setViewportSize({ width: 390, height: 800 });
  await expect(page.locator(".time")).toHaveCount(3);
});

test("table in a form is sorted and paged without submitting it", async ({ page }) => {
  const body = `<form onSubmit={(event) => (event.preventDefault(), set("submitted"))}>
    <p>{state}</p>
    <Table name="t" rows={[...Array(101).keys()]} id={Number} columns={[numbers("Number", Number)]} />
  </form>`;
  await mount(page, "open", body, 'import { numbers, Table } from "./src/parts/table";');
  for (const name of ["Next", "Previous", "Number"]) await button(page, name).click();
  await expect(page.locator("td").first()).toHaveText("100");
  await expect(page.locator("p")).toHaveText("open");
});

test("bundle with a package, a remote script or a helper of the bundler is refused", async () => {
  await expect(bundled('import "globals"')).rejects.toThrow(/others' code: node_modules\/globals/);
  await expect(bundled('import "http://127.0.0.1/a.js"')).rejects.toThrow(/others' code: http/);
  await expect(bundled('import * as ui from "./src/ui"; alert(ui)')).rejects.toThrow(/others' code: .*__export/);
});
