// Measures the first view with 1,000 topics, and a tail of 50,000 records a second. The argument is the tail's seconds.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "@playwright/test";
import { Cluster, LAUNCH } from "./cluster.js";

const TOPICS = 1000;
const RATE = 50_000;
const SECONDS = Number(process.argv[2] ?? 180);

const megabytes = (bytes) => (bytes / 1e6).toFixed(1);
const resident = ({ pid }) => 1024 * /VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1];
const rank = (values, share) => Math.round(values.toSorted((a, b) => a - b)[Math.floor(share * (values.length - 1))]);

/** From the start of navigation until the first row is painted, each time with a new server and an empty cache. */
async function firstView(cluster, browser) {
  const times = [];
  for (let round = 0; round < 7; round++) {
    const [server, page] = [await cluster.console("console --port 0"), await browser.newPage()];
    await page.addInitScript((token) => localStorage.setItem("token", token), server.address.split("=")[1]);
    await page.goto(`${new URL(server.address).origin}/#/topics`, { waitUntil: "commit" });
    const painted = await page.waitForFunction(
      () => document.querySelector("tbody tr") && new Promise((done) => setTimeout(() => done(performance.now()))),
    );
    times.push(await painted.jsonValue());
    await page.getByText("of 1,000").waitFor();
    await page.close();
    server.kill();
  }
  console.log(`first view of ${TOPICS} topics: median ${rank(times, 0.5)} ms, at most ${rank(times, 1)} ms`);
}

async function tail(cluster, browser) {
  await cluster.run("topic create fast --partitions 6 --config retention_bytes=64MiB --config segment_bytes=16MiB");
  const [server, page] = [await cluster.console("console --port 0"), await browser.newPage()];
  const tools = await page.context().newCDPSession(page);
  await page.goto(server.address);
  await page.evaluate(() => location.assign("#/topics/fast/records"));
  await page.getByText("No records yet").waitFor();
  // How late a timer fires is how long a key would wait.
  await page.evaluate(() => {
    window.delays = [];
    const wait = (due) =>
      setTimeout(() => {
        window.delays.push(performance.now() - due);
        wait(performance.now() + 50);
      }, 50);
    wait(performance.now() + 50);
  });
  const load = cluster.json(`bench produce fast --rate ${RATE} --size 100 --keys 1000 --duration ${SECONDS}s`);
  for (let part = 1; part <= 6; part++) {
    await sleep((1000 * SECONDS) / 6);
    const delays = await page.evaluate(() => window.delays.splice(0));
    await tools.send("HeapProfiler.collectGarbage");
    const [{ usedSize }, { nodes }] = [
      await tools.send("Runtime.getHeapUsage"),
      await tools.send("Memory.getDOMCounters"),
    ];
    await page.evaluate(() => window.delays.splice(0));
    console.log(
      `after ${(part * SECONDS) / 6} s: timers late by ${rank(delays, 0.99)} ms (p99), ${rank(delays, 1)} ms at most; ` +
        `page ${megabytes(usedSize)} MB and ${nodes} nodes; server ${megabytes(resident(server))} MB`,
    );
  }
  const written = await load;
  await sleep(1000);
  console.log(`written: ${written.records} records, ${Math.round(written.records_per_s)} a second`);
  console.log(`the page says: ${await page.getByText("Skipped").innerText()}`);
  await page.close();
}

const cluster = await Cluster.start();
const browser = await chromium.launch(LAUNCH);
try {
  await tail(cluster, browser);
  await cluster.run("topic delete fast");
  for (let first = 0; first < TOPICS; first += 10) {
    await Promise.all(
      Array.from({ length: 10 }, (_, it) => cluster.run(`topic create topic-${first + it} --partitions 1`)),
    );
  }
  await cluster.untilReady();
  await firstView(cluster, browser);
} finally {
  await browser.close();
  await cluster.stop();
}
