// One cluster with the flights for all tests, and pages that may neither fail nor ask another host.

import { test as base, expect } from "@playwright/test";
import { Cluster, flights, TARGET } from "./cluster.js";

export const test = base.extend({
  // eslint-disable-next-line no-empty-pattern -- Playwright reads the pattern.
  flights: [({}, use) => use(flights()), { scope: "worker" }],
  cluster: [
    async ({ flights }, use) => {
      const cluster = await Cluster.start();
      await cluster.run("topic create flights --partitions 6 --replicas 3");
      await cluster.run(["produce", "flights", "-K", "\t"], `${flights.join("\n")}\n`);
      await use(cluster);
      await cluster.stop();
    },
    { scope: "worker", timeout: 300_000 },
  ],
  address: [async ({ cluster }, use) => use((await cluster.console()).address), { scope: "worker" }],
  context: async ({ context }, use) => {
    const faults = [];
    const checkHost = (it) => /^(http|ws):\/\/(127\.0\.0\.1|localhost):/.test(it.url()) || faults.push(it.url());
    context.on("weberror", (it) => faults.push(it.error().message));
    context.on("dialog", (dialog) => faults.push(`a script has run: ${dialog.message()}`));
    context.on("console", (it) => /Content Security|Trusted/.test(it.text()) && faults.push(it.text()));
    context.on("request", checkHost).on("page", (it) => it.on("websocket", checkHost));
    await use(context);
    expect(faults).toEqual([]);
  },
});

export async function open(page, address, path = "") {
  if (page.url() !== "about:blank") await page.goto("about:blank");
  await page.goto(address);
  await page.evaluate((hash) => location.assign(hash), `#/${path}`);
}

export const MARKUP = "<script>alert(1)</script><img src=x onerror=alert(2)>";

export const button = (page, name) => page.getByRole("button", { name, exact: true });
export const link = (page, name) => page.getByRole("link", { name, exact: true });
export const rows = (page, name) => page.getByRole("table", { name, exact: true }).locator("tbody tr");
export const figure = (page, name) => page.locator(`.figures dt:text-is("${name}") + dd`);
export const count = (value) => value.toLocaleString("en");
export const number = async (locator) => Number((await locator.innerText()).replaceAll(",", ""));

/** For people to look at. */
export async function screenshot(page, name) {
  await page.screenshot({ path: `${TARGET}/console/screenshots/${name}.png`, fullPage: true });
}
