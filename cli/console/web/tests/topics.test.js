import { expect } from "@playwright/test";
import { randomBytes } from "node:crypto";
import { button, figure, link, MARKUP, open, rows, screenshot, test } from "./fixtures.js";

test("topic is created with its settings, and shows its size @short", async ({ page, address, cluster }) => {
  const create = async (name, settings) => {
    await page.getByLabel("Name").fill(name);
    await page.getByLabel("Settings").fill(settings);
    await button(page, "Create").click();
  };
  await open(page, address, "topics");
  await button(page, "Create a topic").click();
  await page.getByLabel("Partitions").fill("2");
  await page.getByLabel("Replicas").selectOption("1");
  for (const [name, settings, cause] of [
    ["flights", "", "exists"],
    [MARKUP, "", "name"],
    ["made", "<b>colour</b>=red", "<b>colour</b>"],
  ]) {
    await create(name, settings);
    await expect(page.getByRole("alert")).toContainText(cause);
  }
  await screenshot(page, "create-topic");
  await create("made", "retention_ms = 36h\n\nretention_bytes=no limit");
  await expect(rows(page, "Partitions").locator(".badge")).toHaveCount(2);
  await expect(rows(page, "Settings").filter({ hasText: "retention_ms" })).toContainText("36 h");

  for (const [partition, records] of [
    [0, 2],
    [1, 4],
  ]) {
    const line = () => JSON.stringify({ value: { base64: randomBytes(1 << 19).toString("base64") } });
    await cluster.run(`produce made -p ${partition} --input jsonl`, Array.from({ length: records }, line).join("\n"));
  }
  await expect(rows(page, "Partitions")).toHaveText([/1\.0 MiB/, /2\.0 MiB/]);
  await expect(figure(page, "Size")).toHaveText("3.0 MiB");
  await link(page, "Topics").click();
  await expect(rows(page, "Topics").filter({ hasText: "made" })).toContainText("3.0 MiB");
});

test("deleting a topic warns of records that its archive lacks", async ({ page, address, cluster }) => {
  await cluster.run("topic create unsaved --partitions 1 --config retention_groups=qute-archive");
  await cluster.run("produce unsaved", "a\nb\n");
  await open(page, address, "topics/unsaved");
  await button(page, "Delete topic").click();
  await expect(page.getByRole("dialog")).toContainText("not known to have taken 2 records");
  await cluster.run("topic delete unsaved");
});

test("settings have units, and an edit changes only its own fields", async ({ page, address, cluster }) => {
  const own = async () =>
    (await cluster.json("topic config tuned"))
      .filter((it) => it.source === "topic")
      .map((it) => `${it.name}=${it.value}`);
  await cluster.run("topic create tuned --partitions 1 --config segment_ms=90m --config record_bytes_max=10001");
  await open(page, address, "topics/tuned");
  await expect(rows(page, "Settings")).toContainText([
    "10,001 B",
    "retention_bytesno limit",
    "retention_ms7 days",
    "90 min",
  ]);
  await button(page, "Edit settings").click();
  await expect(button(page, "Save")).toBeDisabled();
  await page.getByLabel("record_bytes_max").fill("1,5 KiB");
  await button(page, "Save").click();
  await expect(page.getByRole("alert")).toContainText("record_bytes_max");
  await cluster.run("topic alter tuned --set segment_ms=2h");
  await page.getByLabel("record_bytes_max").fill("");
  await page.getByLabel("retention_ms").fill("1,000 days");
  await expect(button(page, "Save")).toBeDisabled();
  await page.getByLabel("to confirm").fill("tuned");
  await screenshot(page, "settings");
  await button(page, "Save").click();
  await expect(rows(page, "Settings")).toContainText(["1 MiBdefault", "1,000 daystopic", "2 htopic"]);
  await expect.poll(own).toEqual(["retention_ms=86400000000", "segment_ms=7200000"]);
});

test("long names leave the figures in view, and a narrow screen the values", async ({ page, address, cluster }) => {
  const name = `a${"long".repeat(49)}end`;
  await cluster.run(`topic create ${name} --partitions 1`);
  await cluster.run(`produce ${name} -K :`, `the key:the value\n${name}:${name}\n`);
  await cluster.run(`group reset ${name} --topic ${name} --to start --execute`);
  for (const [path, table] of [
    ["topics", "Topics"],
    ["groups", "Groups"],
    [`groups/${name}`, "Partitions"],
  ]) {
    await open(page, address, path);
    await expect(rows(page, table).filter({ hasText: name })).toBeVisible();
    const overflows = await page
      .locator("html, .table")
      .evaluateAll((all) => all.filter((it) => it.scrollWidth > it.clientWidth).length);
    expect(overflows, table).toBe(0);
    await screenshot(page, `long-${table}`);
  }
  await page.setViewportSize({ width: 390, height: 1200 });
  await open(page, address, `topics/${name}/records`);
  for (const text of ["the key", "the value", "0 / 0"]) await expect(page.getByText(text)).toBeInViewport({ ratio: 1 });
  await screenshot(page, "narrow");
  await cluster.run(`group delete ${name}`);
  await cluster.run(`topic delete ${name}`);
});
