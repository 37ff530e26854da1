import { expect } from "@playwright/test";
import { randomInt } from "node:crypto";
import { createServer } from "node:net";
import { button, figure, link, open, rows, screenshot, test } from "./fixtures.js";

test("limited user sees its own, and is refused the rest @short", async ({ page, cluster }) => {
  await cluster.run("topic create secret --partitions 1");
  await cluster.run("user add viewer --save viewer.token");
  await cluster.run("acl add viewer read topic:flights");
  const server = await cluster.console(undefined, ["--token-file", "viewer.token"]);
  await open(page, server.address);
  await expect(page.getByRole("alert")).toContainText(/Denied.*viewer/);
  await screenshot(page, "denied");
  await link(page, "Topics").click();
  await expect(rows(page, "Topics")).toHaveText([/flights/]);
  await link(page, "flights").click();
  await expect(rows(page, "Partitions")).toHaveCount(6);
  await expect(figure(page, "Size")).toContainText("iB");
  await button(page, "Edit settings").click();
  await page.getByLabel("Other settings").fill("segment_ms=1h");
  await button(page, "Save").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("Denied");
  await page.keyboard.press("Escape");
  await link(page, "Records").click();
  await expect(rows(page, "Records").nth(24)).toBeVisible();
  await button(page, "Produce a record").click();
  await button(page, "Produce").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText(/Denied.*write/);
  await page.keyboard.press("Escape");
  await cluster.run("acl remove viewer read topic:flights");
  await expect(page.getByRole("alert")).toContainText("Denied");
  await open(page, server.address, "topics/secret/records");
  await expect(page.getByRole("alert")).toContainText(/Denied.*secret/);
  server.kill();
});

test("read-only console offers and takes no change @short", async ({ page, cluster }) => {
  const server = await cluster.console("console --port 0 --read-only");
  await open(page, server.address, "topics/flights");
  await expect(rows(page, "Partitions")).toHaveCount(6);
  await expect(page.getByText("read-only")).toBeVisible();
  await expect(page.getByRole("button", { name: /Produce|Delete|Edit/ })).toHaveCount(0);
  const fields = { topic: "flights", group: "flights", confirm: "flights", settings: {}, jobs: { state: "ready" } };
  for (const change of "delete_topic create_topic alter_topic redrive pause_queue resume_queue run_jobs_now cancel_jobs".split(
    " ",
  )) {
    const body = JSON.stringify({ change, ...fields });
    const answer = await page.evaluate(async (body) => {
      const headers = { "content-type": "application/json", authorization: `Bearer ${localStorage.token}` };
      return (await fetch("/api/change", { method: "POST", headers, body })).text();
    }, body);
    expect(answer, change).toContain("--read-only");
  }
  server.kill();
});

test("page says when it lacks the token or its server", async ({ page, cluster }) => {
  const server = await cluster.console();
  const { origin, port } = new URL(server.address);
  await page.goto(origin);
  await expect(page.getByRole("alert")).toContainText("No valid token");
  await page.goto(server.address);
  await expect(page.getByRole("heading", { name: "Findings" })).toBeVisible();
  expect(page.url()).not.toContain("token");
  await expect(cluster.run(`console --port ${port}`)).rejects.toThrow("choose another port");

  server.kill();
  expect(await server.ended).toEqual([0, null]);
  await expect(page.getByRole("alert")).toContainText(/Disconnected.*out of date/);
  await screenshot(page, "disconnected");
  const next = await cluster.console(`console --port ${port}`);
  await expect(page.getByRole("alert").first()).toContainText("No valid token");
  next.kill();
});

test("qute dev --console shows its own empty cluster @short", async ({ page, cluster }) => {
  const dev = await cluster.console(`dev --console --port ${await freeDevPort()}`, []);
  await open(page, dev.address);
  await expect(page.getByRole("article", { name: "dev-0" })).toContainText("alive");
  await link(page, "Topics").click();
  await expect(page.getByText("There is no topic")).toBeVisible();
  await screenshot(page, "empty");
  dev.kill();
  expect(await dev.ended).toEqual([0, null]);
});

/** Below the ports that the system hands out, with the one for HTTP. */
async function freeDevPort() {
  const isFree = (port) =>
    new Promise((resolve) => {
      const server = createServer().on("error", () => resolve(false));
      server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
    });
  for (let port = randomInt(2000, 5000); ; port++) if ((await isFree(port)) && (await isFree(port + 80))) return port;
}
