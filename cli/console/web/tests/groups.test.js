import { expect } from "@playwright/test";
import { writeFileSync } from "node:fs";
import { button, count, figure, link, number, open, rows, screenshot, test } from "./fixtures.js";

test("lag falls by itself until it is gone", async ({ page, address, cluster, flights }) => {
  await cluster.run("group reset planners --topic flights --to start --execute");
  await open(page, address, "groups");
  await expect(rows(page, "Groups").filter({ hasText: "planners" })).toContainText(count(flights.length));
  await link(page, "planners").click();
  await expect(figure(page, "Gone in")).toHaveText("not falling");
  await expect(figure(page, "Lag in time")).toHaveText(/^\d+ (s|min)$/);

  const third = Math.floor(flights.length / 3);
  await cluster.run(`consume flights -g planners -n ${third}`);
  await expect(figure(page, "Lag")).toHaveText(count(flights.length - third));
  await expect(figure(page, "Gone in")).toHaveText(/^\d+ (s|min)$/);
  const member = cluster.start("consume flights -g planners");
  await expect(rows(page, "Members")).toContainText("flights/0, flights/1");
  await screenshot(page, "group");
  await expect(figure(page, "Gone in")).toHaveText("caught up");
  expect(await number(figure(page, "Lag"))).toBe(0);
  member.kill();
});

test("reset shows its plan first, and sets those offsets @short", async ({ page, address, cluster }) => {
  const committed = async () => (await cluster.json("group lag audit")).map((it) => it.committed);
  await cluster.run("group reset audit --topic flights --to 1000 --execute");
  await open(page, address, "groups/audit");
  await button(page, "Reset offsets").click();
  await page.getByLabel("To:").fill("1,308");
  await button(page, "Show the plan").click();
  await expect(rows(page, "Plan").first()).toContainText("skips 308");
  await page.getByLabel("To:").fill("-250");
  await button(page, "Show the plan").click();
  await expect(rows(page, "Plan")).toHaveText(Array(6).fill(/1,000750repeats 250/));
  await expect(button(page, "Reset")).toBeDisabled();
  expect(await committed()).toEqual(Array(6).fill(1000));
  await screenshot(page, "reset");

  await cluster.run("group reset audit --to 2000 --execute");
  await page.getByLabel("to confirm").fill("audit");
  await button(page, "Reset").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("nothing was reset");
  await button(page, "Show the plan").click();
  await page.getByLabel("to confirm").fill("audit");
  await button(page, "Reset").click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
  await expect(rows(page, "Partitions").first()).toContainText("1,750");
  expect(await committed()).toEqual(Array(6).fill(1750));

  await button(page, "Delete group").click();
  await page.getByLabel("to confirm").fill("audit");
  await button(page, "Delete").click();
  await expect(page.getByRole("heading", { name: "Groups and queues" })).toBeVisible();
  await expect(committed()).rejects.toThrow("does not exist");
});

test("queue shows what workers hold, and its dead letters are redriven once", async ({ page, address, cluster }) => {
  await cluster.run("topic create jobs --partitions 1");
  await cluster.run("topic create jobs-dead --partitions 1");
  await cluster.run("produce jobs --delay 1h", "later\n");
  await cluster.run("produce jobs", "good\nbad\nbad\nslow\n");
  const script = "case $(cat) in bad) test -e mended || exit 65;; slow) until test -e end; do sleep 0.2; done;; esac";
  const worker = cluster.start([..."work jobs -q resize -j 2 --dead-letters jobs-dead -- sh -c".split(" "), script]);
  await open(page, address, "groups/resize");
  await expect.poll(() => cluster.run("consume jobs-dead -e")).toBe("bad\nbad\n");
  await expect(rows(page, "Members")).toContainText("1 record");
  await expect(figure(page, "Scheduled")).toHaveText(/^1 next in/);
  await expect(figure(page, "Lag")).toHaveText("1");
  await screenshot(page, "queue");
  await button(page, "Reset offsets").click();
  await button(page, "Show the plan").click();
  await page.getByLabel("to confirm").fill("resize");
  await expect(page.getByLabel("Members are running")).toBeVisible();
  await expect(button(page, "Reset")).toBeDisabled();
  await page.keyboard.press("Escape");

  await link(page, "Show dead letters").click();
  await expect(rows(page, "Dead letters")).toHaveText([/^jobs2.*exit status: 65/]);
  await screenshot(page, "dead-letters");
  for (const file of ["mended", "end"]) writeFileSync(`${cluster.dir}/${file}`, "");
  await button(page, "Redrive all").click();
  await expect(page.getByRole("dialog")).toContainText("jobs is read by");
  await button(page.getByRole("dialog"), "Redrive").click();
  await expect(page.getByText("Wrote 2 dead letters back")).toBeVisible();
  await expect(page.getByText("No dead letter waits")).toBeVisible();
  expect(await cluster.run("consume jobs -e -o 5")).toBe("bad\nbad\n");
  await link(page, "Show the records").click();
  await link(page, "0 / 0").click();
  await expect(page.getByText("Dead letter of")).toContainText("exit status: 65");
  await link(page, "Groups").click();
  await screenshot(page, "groups");
  worker.kill();
  await worker.ended;

  await open(page, address, "topics/jobs/dead-letters");
  await expect(page.getByText("No dead letter waits")).toBeVisible();
  await cluster.run("produce jobs-dead --input jsonl", await cluster.run("consume jobs-dead -n 1 --output jsonl"));
  await cluster.run("topic delete jobs");
  await open(page, address, "topics/jobs-dead/dead-letters");
  await expect(rows(page, "Dead letters")).toHaveText([/^jobs1/]);
});

test("reset is refused if its topic was created again since the plan", async ({ page, address, cluster }) => {
  const fill = async () => {
    await cluster.run("topic create again --partitions 1");
    await cluster.run("produce again", "a\nb\n");
  };
  await fill();
  await cluster.run("group reset late --topic again --topic flights --to start --execute");
  await open(page, address, "groups/late");
  await button(page, "Reset offsets").click();
  await page.getByLabel("To:").fill("end");
  await button(page, "Show the plan").click();
  await page.getByLabel("to confirm").fill("late");
  await cluster.run("topic delete again");
  await fill();
  await button(page, "Reset").click();
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText(/was deleted|nothing was reset/);
  expect((await cluster.json("group lag late")).filter((it) => it.committed > 0)).toEqual([]);
});
