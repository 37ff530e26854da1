import { expect } from "@playwright/test";
import { button, count, figure, link, MARKUP, open, rows, screenshot, test } from "./fixtures.js";

test("search by key finds the flights of N14228, each with a link @short", async ({
  page,
  address,
  context,
  flights,
}) => {
  const all = count(flights.length);
  const expected = flights.filter((it) => it.startsWith("N14228\t")).map((it) => it.split("\t")[1]);
  await open(page, address, "topics");
  await link(page, "flights").click();
  await expect(figure(page, "Records")).toHaveText(all);
  await expect(rows(page, "Partitions")).toHaveCount(6);
  await expect(rows(page, "Settings").filter({ hasText: "retention_ms" })).toContainText("default");
  await screenshot(page, "topic");

  await link(page, "Records").click();
  await page.getByLabel("Search for").fill("N14228");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("status")).toHaveText(`Found 111 records in ${all} of ${all}`);
  const values = () => rows(page, "Records").locator("td:nth-child(4)").allInnerTexts();
  const first = await values();
  await screenshot(page, "search");
  await button(page, "Next").click();
  await expect(rows(page, "Records")).toHaveCount(11);
  expect([...first, ...(await values())]).toEqual(expected);

  const target = await rows(page, "Records")
    .last()
    .getByRole("link")
    .evaluate((it) => it.href);
  expect(target).not.toContain("token");
  const tab = await context.newPage();
  await tab.goto(target);
  await expect(tab.getByRole("region", { name: "Value" })).toContainText(expected.at(-1));
});

test("search by text goes on after its limit, and can be cancelled", async ({ page, address, cluster, flights }) => {
  await open(page, address, "topics/flights/records?in=text&text=,VX,");
  await expect(page.getByRole("status")).toContainText("Found 1,000 records");
  for (let found = 1000; found < 5162; found += 1000) {
    const status = await page.getByRole("status").innerText();
    await button(page, "Search on").click();
    await expect(page.getByRole("status")).not.toHaveText(status);
    await expect(page.getByRole("status")).toContainText("further ones");
    await expect(page.getByRole("progressbar")).toHaveCount(0);
  }
  await expect(page.getByRole("status")).toContainText("Found 162 records");
  await expect(button(page, "Search on")).toHaveCount(0);

  await cluster.run("user add slow --save slow.token");
  await cluster.run("acl add slow read topic:flights");
  await cluster.run(`quota set slow --out ${Math.ceil(flights.length / 1700)}KiB`);
  const slow = await cluster.console(undefined, ["--token-file", "slow.token"]);
  await open(page, slow.address, "topics/flights/records?in=text&text=N14228");
  await expect(page.getByRole("status")).toContainText(new RegExp(` in [1-9][\\d,]* of ${count(flights.length)}`));
  await screenshot(page, "searching");
  await button(page, "Cancel").click();
  await expect(page.getByRole("status")).toContainText("Cancelled");
  await expect(page.getByRole("progressbar")).toHaveCount(0);
  slow.kill();
});

test("jump goes to an offset or a time, and says what is wrong with others", async ({ page, address, cluster }) => {
  const jump = async (from) => {
    await page.getByLabel("From offset or time").fill(from);
    await button(page, "Find").click();
  };
  await open(page, address, "topics/flights/records?partition=2");
  await jump("1200");
  await expect(rows(page, "Records").first()).toContainText("2 / 1200");
  await button(page, "Later records").click();
  await expect(rows(page, "Records").first()).toContainText("2 / 1300");
  await jump("1,308");
  await expect(rows(page, "Records").first()).toContainText("2 / 1308");
  await jump("3 / 17");
  await expect(rows(page, "Records").first()).toContainText("3 / 17");
  await jump("soon");
  await expect(page.getByRole("alert")).toContainText("write start, end");
  await open(page, address, "topics/flights/records/2/9999999");
  await expect(page.getByRole("alert")).toContainText("is not written or committed yet");

  await cluster.run("topic create times --partitions 2");
  await cluster.run("produce times -p 0", "early\n");
  const time = new Date(Date.now() + 100);
  await expect.poll(() => Date.now()).toBeGreaterThan(time.getTime() + 100);
  await cluster.run("produce times -p 1", "late\n");
  await open(page, address, "topics/times/records");
  await jump(`@${time.toISOString()}`);
  await expect(rows(page, "Records")).toHaveText([/late/]);
  await cluster.run("topic trim times --before end");
  await open(page, address, "topics/times/records/0/0");
  await expect(page.getByRole("alert")).toContainText("was deleted");
});

test("live tail shows new records, pauses, and counts what it skips @short", async ({ page, address, cluster }) => {
  await cluster.run("topic create live --partitions 1");
  await open(page, address, "topics/live/records");
  await expect(page.getByText("No records yet")).toBeVisible();
  await cluster.run("produce live", "one\n");
  await expect(rows(page, "Records")).toHaveText([/one/]);
  await button(page, "Pause").click();
  await cluster.run("produce live", "unseen\n".repeat(200_000));
  await expect(page.getByText("since the pause: 200,000 records")).toBeVisible();
  await expect(rows(page, "Records")).toHaveText([/one/]);
  await button(page, "Resume").click();
  await expect(page.getByText(/Skipped 19\d,\d{3} records/)).toBeVisible();
  await cluster.run("produce live", "two\n");
  await expect(rows(page, "Records").first()).toContainText("two");
  await screenshot(page, "tail");

  await cluster.run("topic delete live");
  await expect(page.getByRole("alert")).toContainText("live");
  await cluster.run("topic create live --partitions 1");
  await cluster.run("produce live", "again\n");
  await expect(rows(page, "Records")).toHaveText([/again/]);
});

test("next page begins where the last one ended, whatever was written meanwhile", async ({
  page,
  address,
  cluster,
}) => {
  await cluster.run("topic create pages --partitions 2");
  await cluster.run("produce pages -p 0", "old\n".repeat(200));
  await open(page, address, "topics/pages/records?from=-150");
  await expect(rows(page, "Records").last()).toContainText("0 / 149");
  await cluster.run("produce pages -p 1", "other\n");
  await cluster.run("produce pages -p 0", "new\n".repeat(500));
  await button(page, "Later records").click();
  await expect(rows(page, "Records").first()).toContainText("0 / 150");
  await expect(rows(page, "Records").nth(50)).toContainText("other");
  await link(page, "0 / 150").click();
  await page.goBack();
  await expect(rows(page, "Records").first()).toContainText("0 / 150");
});

test("script tags stay text; JSON is a tree, and binary is hex @short", async ({ page, address, cluster }) => {
  const script = MARKUP;
  await cluster.run("topic create odd --partitions 1");
  await open(page, address, "topics/odd");
  await button(page, "Produce a record").click();
  await page.getByLabel("Key").fill(script);
  await page.getByLabel("Value").fill(`{"id": 12345678901234567890, "${script}": {"list": ["${script}", null]}}`);
  await page.getByLabel("Headers").fill(`<b>name</b>=${script}`);
  await page.getByRole("textbox", { name: "Partition" }).fill("7");
  await button(page, "Produce").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("partition");
  await screenshot(page, "produce");
  await page.getByRole("textbox", { name: "Partition" }).fill("");
  await button(page, "Produce").click();

  const value = page.getByRole("region", { name: "Value" });
  await expect(page.getByRole("region", { name: "Key" }).locator("pre")).toHaveText(script);
  await expect(value.getByText("12345678901234567890")).toBeVisible();
  await expect(value.getByText(`"${script}"`)).toBeVisible();
  await expect(rows(page, "Headers").locator("td")).toHaveText(["<b>name</b>", script]);
  await expect(page.locator("main :is(script, img, b)")).toHaveCount(0);
  await screenshot(page, "record");
  await value.getByText("list:").click();
  await expect(value.getByText(`"${script}"`)).toHaveCount(0);

  await cluster.run("produce odd --input jsonl", '{"value": {"base64": "AP9RdXRl"}}\n{"key": "gone", "value": null}\n');
  await link(page, "Records").click();
  await expect(rows(page, "Records")).toHaveText([/gonenone/, /00 ff 51 75 74 65/, /<script>alert\(1\)/]);
  await expect(page.locator("main :is(script, img, b)")).toHaveCount(0);
  await link(page, "0 / 1").click();
  await expect(value).toContainText(/000000\s+00 ff 51 75 74 65\s+\.\.Qute/);
});

test("pages are merged by time, forwards and backwards", async ({ page, address, cluster }) => {
  const all = Array.from({ length: 260 }, (_, it) => `r${it}`);
  const expectPage = (first) =>
    expect(rows(page, "Records").locator("td:nth-child(4)")).toHaveText(all.slice(first, first + 100));
  await cluster.run("topic create merged --partitions 3");
  await cluster.run("produce merged -p 2", all.slice(0, 200).join("\n"));
  await cluster.run("produce merged -p 0", all.slice(200).join("\n"));
  await open(page, address, "topics/merged/records?from=start");
  await expectPage(0);
  for (const [direction, first] of [
    ["Later", 100],
    ["Later", 200],
    ["Earlier", 100],
    ["Earlier", 0],
  ]) {
    await button(page, `${direction} records`).click();
    await expectPage(first);
  }
  await expect(page.getByRole("button", { name: "records" })).toHaveText(["Later records"]);
  await open(page, address, "topics/merged/records?from=end");
  await button(page, "Earlier records").click();
  await expectPage(160);
});

test("search by a JSON field is exact, and says how to write one", async ({ page, address, cluster }) => {
  const find = async (text) => {
    await page.getByLabel("Search for").fill(text);
    await button(page, "Find").click();
  };
  await cluster.run("topic create orders --partitions 1");
  await cluster.run(
    "produce orders",
    '{"user":{"id":9007199254740992},"sum":9}\nno JSON\n{"user":{"id":9007199254740993},"sum":10.5}\n',
  );
  await open(page, address, "topics/orders/records");
  await page.getByLabel("Search by").selectOption("JSON field");
  await find("user.id = 9007199254740993");
  await expect(rows(page, "Records")).toHaveText([/^0 \/ 2/]);
  await screenshot(page, "json-search");
  await find("sum < 10");
  await expect(rows(page, "Records")).toHaveText([/^0 \/ 0/]);
  await find("sum is 10");
  await expect(page.getByRole("alert")).toContainText("customer.id = 42");
});

test("control bytes are hex, and a due time is a date", async ({ page, address, cluster }) => {
  const headers = [{ name: "qute-deliver-at", value: "1700000000123" }];
  const records = [{ key: "\0\0\0\0\0\0\0\x07", value: "\x08\x01\x12\x02hi", headers }, { value: "two\n\tlines" }];
  await cluster.run("topic create packed --partitions 1");
  await cluster.run("produce packed --input jsonl", records.map((it) => JSON.stringify(it)).join("\n"));
  await open(page, address, "topics/packed/records?from=start");
  await expect(rows(page, "Records")).toContainText(["00 00 00 00 00 00 00 0708 01 12 02 68 69", "two lines"]);
  await link(page, "0 / 0").click();
  await expect(page.getByRole("region", { name: "Value" })).toContainText("08 01 12 02 68 69");
  await expect(rows(page, "Headers")).toContainText("2023-11-14T22:13:20.123Z");
});
