import { expect } from "@playwright/test";
import { button, figure, link, open, rows, screenshot, test } from "./fixtures.js";

test("broker's card counts replicas as its finding does", async ({ page, address, cluster }) => {
  // The first group creates `__groups`.
  await cluster.run("group reset first --topic flights --to end --execute");
  await open(page, address);
  const finding = page.locator(".checks li").filter({ hasText: /replicas b0/ });
  await expect(async () => {
    const [, replicas, led] = /of (\d+) open, (\d+) led/.exec(await finding.textContent());
    expect(await page.getByRole("article", { name: "b0" }).innerText()).toContain(
      `leads ${led} of ${replicas} replicas`,
    );
  }).toPass({ timeout: 30_000 });
});

test("dead archiver is named with what a restore would lose, until it is forgotten", async ({
  page,
  address,
  cluster,
}) => {
  const group = "<img src=x onerror=alert(3)>";
  await cluster.run(["topic", "create", "kept", "--partitions", "1", "--config", `retention_groups=${group}`]);
  const archiver = cluster.start([
    "archive",
    "kept",
    "--to",
    `${cluster.dir}/archive`,
    "--every",
    "1s",
    "--no-backup",
    "-g",
    group,
  ]);
  await open(page, address);
  const state = rows(page, "Tasks")
    .filter({ hasText: `archive/${group}` })
    .locator(".badge");
  await expect(state).toHaveText("ok");
  archiver.kill("SIGKILL");
  await archiver.ended;
  await cluster.run("produce kept", "a\nb\n");
  await expect(state).toHaveText("late");
  await expect(page.getByRole("region", { name: "Findings" })).toContainText(
    /missed three rounds.*a restore would now lose.*\(2 records\)/,
  );
  await screenshot(page, "tasks");
  await cluster.run(["task", "forget", `archive/${group}`, "--yes", "--force"]);
  await expect(state).toHaveCount(0);
  await cluster.run("topic delete kept");
});

test("offline partition is named, the others are shown, and it keeps its place", async ({
  page,
  context,
  address,
  cluster,
}) => {
  await cluster.run("topic create single --partitions 3 --replicas 1");
  const brokers = (await cluster.json("topic describe single")).partitions.map((it) => it.replicas[0].name);
  const lost = brokers.findIndex((it) => brokers.indexOf(it) === brokers.lastIndexOf(it));
  const broker = Number(brokers[lost].slice(1));
  await cluster.run(`produce single -p ${(lost + 1) % 3}`, "online\n".repeat(101));
  await cluster.run(`produce single -p ${lost}`, "returned\n");
  const tail = await context.newPage();
  cluster.brokers[broker].kill("SIGKILL");
  await open(tail, address, "topics/single/records");
  await expect(rows(tail, "Records")).toHaveCount(25);
  await open(page, address, "topics/single/records?from=start");
  await expect(rows(page, "Records")).toHaveCount(100);
  for (const it of [page, tail]) await expect(it.getByText(`Partition ${lost} is offline`)).toBeVisible();
  await screenshot(tail, "offline");

  cluster.startBroker(broker);
  await expect(rows(tail, "Records").first()).toContainText("returned");
  await expect(tail.getByText("is offline")).toHaveCount(0);
  await cluster.untilReady();
  await button(page, "Later records").click();
  await expect(rows(page, "Records")).toHaveText([/online/, /returned/]);
  await cluster.run("topic delete single");
});

test("killed broker is seen with advice, and so is its return @short", async ({ page, address, cluster }) => {
  await open(page, address);
  const broker = page.getByRole("region", { name: "Rack b" }).getByRole("article", { name: "b2" });
  await expect(broker).toContainText(/alive.*free of/);
  await expect(page.getByRole("region", { name: "Rack a" }).getByRole("article")).toHaveCount(2);
  await screenshot(page, "cluster");

  cluster.brokers[2].kill("SIGKILL");
  await expect(broker).toContainText("dead");
  await expect(figure(page, "Brokers alive")).toHaveText("2 of 3");
  const findings = page.getByRole("region", { name: "Findings" }).getByRole("listitem");
  await expect(findings.filter({ hasText: "b2" }).first()).toContainText("What to do");
  await expect(rows(page, "Moves and replicas").filter({ hasText: "flights/0" })).toContainText("not in-sync: b2");
  await page.getByLabel("Theme").selectOption("Dark");
  await screenshot(page, "cluster-dark");

  cluster.startBroker(2);
  await expect(figure(page, "Brokers alive")).toHaveText("3 of 3");
  await cluster.untilReady();
});

test("move shows its progress", async ({ page, address, cluster }) => {
  await cluster.run("topic create moving --partitions 1 --replicas 1");
  await cluster.run("produce moving", `${"x".repeat(1023)}\n`.repeat(15_000));
  const from = (await cluster.json("topic describe moving")).partitions[0].replicas[0].name;
  const to = from === "b0" ? 1 : 0;
  await open(page, address);
  const moved = cluster.start(`partition move moving 0 --to b${to} --timeout 3m`, { stdio: "ignore" });
  await expect(page.getByRole("progressbar", { name: `Copy to b${to}` })).toHaveAttribute("value", /^[1-9]/);
  await screenshot(page, "move");
  expect(await moved.ended).toEqual([0, null]);
});

test("topics are searched, sorted and deleted by keyboard", async ({ page, address, cluster }) => {
  await cluster.run("topic create key-a --partitions 1");
  await cluster.run("topic create key-b --partitions 2");
  const tabTo = async (locator) => {
    await expect(locator).toBeVisible();
    for (let presses = 0; !(await locator.evaluate((it) => it === document.activeElement)); presses++) {
      expect(presses).toBeLessThan(40);
      await page.keyboard.press("Tab");
    }
  };
  const choose = async (locator) => {
    await tabTo(locator);
    await page.keyboard.press("Enter");
  };
  await open(page, address);
  await choose(link(page, "Topics"));
  await expect(link(page, "key-b")).toBeVisible();
  await screenshot(page, "topics");
  await tabTo(page.getByLabel("Search topics"));
  await page.keyboard.type("KEY-");
  await expect(rows(page, "Topics")).toHaveText([/key-a/, /key-b/]);
  await choose(button(page, "Partitions"));
  await expect(rows(page, "Topics")).toHaveText([/key-b/, /key-a/]);
  await choose(link(page, "key-b"));
  await choose(button(page, "Delete topic"));
  await page.keyboard.type("key-");
  await expect(button(page, "Delete")).toBeDisabled();
  await page.keyboard.type("b");
  await choose(button(page, "Delete"));
  await expect(link(page, "key-a")).toBeVisible();
  await expect(link(page, "key-b")).toHaveCount(0);
  await open(page, address, "topics/key-b");
  await expect(page.getByRole("alert")).toContainText("topic 'key-b' does not exist");
});
