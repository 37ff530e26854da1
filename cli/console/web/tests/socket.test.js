import { expect } from "@playwright/test";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { button, link, open, rows, test as base } from "./fixtures.js";

const test = base.extend({
  /** Forwards another port to the console, as SSH does. */
  tunnel: async ({ address }, use) => {
    const [{ port, hash }, ends] = [new URL(address), []];
    const tunnel = {
      cut: () => ends.splice(0).forEach((it) => it.destroy()),
      stall: () => ends.forEach((it) => it.pause()),
      resume: () => ends.forEach((it) => it.resume()),
    };
    const server = createServer((near) => {
      const far = connect(port, "127.0.0.1");
      for (const it of [near, far]) ends.push(it.on("error", () => {}));
      near.on("data", (data) => setTimeout(() => far.write(data), tunnel.delayMs));
      near.on("close", () => far.end());
      // It breaks in the middle of the first reply that contains the text `cutAt`.
      far.on("data", (data) =>
        tunnel.cutAt && data.includes(tunnel.cutAt) ? near.end(data.subarray(0, 5)) : near.write(data),
      );
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    await use(Object.assign(tunnel, { address: `http://localhost:${server.address().port}/${hash}` }));
    tunnel.cut();
    server.close();
  },
});

async function produce(page, value) {
  await button(page, "Produce a record").click();
  await page.getByLabel("Value").fill(value);
  await button(page, "Produce").click();
}

test("six visible pages tail and produce, each over one socket, and Ctrl-C ends them", async ({ context, cluster }) => {
  await cluster.run("topic create windows --partitions 1");
  const [server, pages, sockets, written] = [await cluster.console("console --port 0"), [], [], []];
  while (pages.length < 6) {
    const page = await context.newPage();
    pages.push(page.on("websocket", (it) => sockets.push(it.url())));
    await open(page, server.address, "topics/windows/records");
  }
  for (const page of pages) await expect(page.getByText("No records yet")).toBeVisible();
  for (const page of pages) {
    written.unshift(`page ${written.length}`);
    await produce(page, written[0]);
    await expect(page.getByRole("region", { name: "Value" })).toContainText(written[0]);
    await page.goBack();
  }
  for (const page of pages) {
    expect(await page.evaluate(() => document.visibilityState)).toBe("visible");
    await expect(rows(page, "Records")).toContainText(written);
    await expect(rows(page, "Records")).toHaveCount(6);
  }
  expect(sockets).toEqual(Array(6).fill(`ws://${new URL(server.address).host}/api/socket`));
  await pages.pop().close();
  await cluster.run("produce windows", "last\n");
  for (const page of pages) await expect(rows(page, "Records").first()).toContainText("last");

  const signalled = Date.now();
  server.kill("SIGINT");
  expect(await server.ended).toEqual([0, null]);
  expect(Date.now() - signalled).toBeLessThan(5000);
  for (const page of pages) await expect(page.getByRole("alert")).toContainText("Disconnected");
});

test("change is sent neither late nor twice @short", async ({ page, tunnel, cluster }) => {
  await cluster.run("topic create once --partitions 1");
  await page.clock.install();
  await open(page, tunnel.address, "topics/once/dead-letters");
  await expect(page.getByText("No dead letter waits")).toBeVisible();
  const alert = page.getByRole("dialog").getByRole("alert");
  tunnel.stall();
  await produce(page, "late");
  await page.clock.fastForward(10_000);
  await expect(alert).toContainText("Nothing was changed");
  tunnel.resume();

  tunnel.cutAt = '"offset":';
  await page.getByLabel("Value").fill("unanswered");
  await button(page, "Produce").click();
  await expect(alert).toContainText("may have been made");
  tunnel.cutAt = undefined;
  await page.getByLabel("Value").fill("submitted twice");
  await page.locator("dialog form").evaluate((it) => [it.requestSubmit(), it.requestSubmit()]);
  await expect(page.getByRole("region", { name: "Value" })).toBeVisible();
  expect(await cluster.run("consume once -e")).toBe("unanswered\nsubmitted twice\n");
});

test("tail recovers from a broken or silent connection, and a search says that it was cut", async ({
  page,
  tunnel,
  cluster,
}) => {
  await cluster.run("topic create cut --partitions 1");
  await cluster.run("produce cut", "one\n");
  await page.clock.install();
  await open(page, tunnel.address, "topics/cut/records");
  await expect(rows(page, "Records")).toHaveText([/one/]);
  tunnel.cut();
  await cluster.run("produce cut", "two\n");
  await expect(rows(page, "Records")).toHaveText([/two/, /one/]);

  tunnel.stall();
  await page.evaluate(() => location.assign("#/topics/flights/records"));
  await expect(page.getByRole("status")).toHaveText("Loading…");
  await page.clock.fastForward(25_000);
  await expect(page.getByRole("alert")).toContainText(/Disconnected.*out of date/);
  await expect(rows(page, "Records")).toHaveCount(0);
  tunnel.resume();
  await expect(rows(page, "Records").first()).toContainText("2013,");
  await expect(page.getByRole("alert")).toHaveCount(0);

  tunnel.cutAt = '"next":';
  await page.evaluate(() => location.assign("#/topics/cut/records?text=absent"));
  await expect(page.getByRole("alert")).toHaveText([/^Disconnected.*not answer\.$/]);
  await expect(page.getByText("No record matches")).toHaveCount(0);
});

test("tail goes on over a link that is slower than its messages", async ({ page, tunnel, cluster }) => {
  await cluster.run("topic create far --partitions 1");
  let messages = 0;
  page.on("websocket", (it) => it.on("framereceived", ({ payload }) => (messages += payload.includes("skipped"))));
  await open(page, tunnel.address, "topics/far/records");
  tunnel.delayMs = 600;
  await expect.poll(() => messages).toBeGreaterThan(5);
  await cluster.run("produce far", "late\n");
  await expect(rows(page, "Records")).toHaveText([/late/]);
});

test("page cancels the views that it leaves, and all while it is hidden", async ({ page, address, cluster }) => {
  await cluster.run("topic create idle --partitions 1");
  const views = new Map();
  const note = ({ id, verb, body }) =>
    verb === "watch" ? views.set(id, body.view) : verb === "cancel" && views.delete(id);
  page.on("websocket", (socket) => socket.on("framesent", (it) => note(JSON.parse(it.payload))));
  await open(page, address, "topics/flights/records");
  await expect(link(page, "Live tail")).toBeVisible();
  await page.evaluate(async () => {
    for (let turn = 0; turn <= 40; turn++) {
      location.assign(`#/topics/${turn % 2 ? "flights" : "idle"}/records`);
      await new Promise((resolve) => (window.onhashchange = resolve));
    }
  });
  await expect(page.getByText("No records yet")).toBeVisible();
  for (const isHidden of [true, false]) {
    await page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, isHidden);
    await expect.poll(() => [...views.values()].sort()).toEqual(isHidden ? [] : ["overview", "tail"]);
  }
});

test("page beyond the limit says so, and works when others are closed", async ({ page, context, cluster }) => {
  const [server, other] = [await cluster.console(), await context.newPage()];
  await open(other, server.address, "topics");
  await expect(link(other, "flights")).toBeVisible();
  const opened = await other.evaluate(async () => {
    for (window.all = []; window.all.length < 100;) {
      const socket = new WebSocket("/api/socket", ["qute", `token.${localStorage.token}`]);
      const { type } = await new Promise((resolve) => (socket.onopen = socket.onclose = resolve));
      if (type === "close") return window.all.length;
      window.all.push(socket);
    }
  });
  expect(opened).toBe(63);
  await open(page, server.address, "topics");
  await expect(page.getByRole("alert")).toContainText("64 pages of the console are open");
  await other.close();
  await expect(async () => {
    if (await button(page, "Try again").isVisible()) await button(page, "Try again").click();
    await expect(link(page, "flights")).toBeVisible({ timeout: 1000 });
  }).toPass({ timeout: 30_000 });
  server.kill();
});
