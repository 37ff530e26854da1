// Three real brokers with TLS, on loopback addresses of their own, and the command line for them.

import { execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, openSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";

const ROOT = resolve(import.meta.dirname, "../../../..");
export const TARGET = resolve(ROOT, process.env.CARGO_TARGET_DIR ?? "target");
const { TEST_QUTE_PROGRAMS } = process.env;
const pathOf = (name) => (TEST_QUTE_PROGRAMS ? `${TEST_QUTE_PROGRAMS}/${name}` : `${TARGET}/debug/${name}-under-test`);

export const LAUNCH = {
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"],
};

export const IS_FULL = process.env.TEST_QUTE_FULL === "1";

/** The lines of the flights that tests search for, and of each 20th other one. With TEST_QUTE_FULL=1, all lines. */
export function flights() {
  const all = execFileSync("xz", ["-dc", `${ROOT}/tests/data/flights.tsv.xz`], {
    maxBuffer: 1 << 26,
    encoding: "utf8",
  });
  return all
    .trimEnd()
    .split("\n")
    .filter((it, index) => IS_FULL || index % 20 === 0 || /^N14228|,VX,/.test(it));
}

/** A string is split into words. */
const words = (command) => (typeof command === "string" ? command.split(" ") : command);

export class Cluster {
  dir = mkdtempSync(`${tmpdir()}/qute-console-`);
  net = `127.${randomInt(2, 255)}.${randomInt(256)}`;
  hosts = [1, 2, 3].map((it) => `${this.net}.${it}`);
  seeds = this.hosts.map((it) => `${it}:7700`).join();
  children = [];
  brokers = [];
  administrator = words(`--tls-certificate ${this.hosts[0]}.pem --tls-key ${this.hosts[0]}-key.pem`);

  static async start() {
    const cluster = new Cluster();
    process.on("exit", () => cluster.children.forEach((it) => it.kill("SIGKILL")));
    await cluster.run("cert ca");
    await cluster.run(["cert", "broker", ...cluster.hosts]);
    for (const number of [0, 1, 2]) cluster.startBroker(number);
    await cluster.untilReady();
    return cluster;
  }

  #spawn(program, args, stdio) {
    const env = { PATH: process.env.PATH, HOME: this.dir, QUTE_COPY_BYTES_PER_SECOND: "1MiB" };
    const child = spawn(pathOf(program), args, { cwd: this.dir, env, stdio });
    child.ended = once(child, "exit");
    this.children.push(child);
    return child;
  }

  startBroker(number) {
    const host = this.hosts[number];
    const flags = `--name b${number} --rack ${"aab"[number]} --data-dir b${number} --listen ${host}:7700 --http ${host}:7780`;
    const args = [...words(`${flags} --seeds ${this.seeds} --expect 3 --tls-ca ca.pem`), ...this.administrator];
    this.brokers[number] = this.#spawn("qute-broker", args, [
      "ignore",
      "ignore",
      openSync(`${this.dir}/b${number}.log`, "a"),
    ]);
  }

  async untilReady() {
    for (const end = Date.now() + 90_000; ; await new Promise((it) => setTimeout(it, 200))) {
      try {
        return await this.run("cluster info");
      } catch (error) {
        if (Date.now() > end) throw error;
      }
    }
  }

  /** Starts `qute`. */
  start(command, { as = this.administrator, stdio = ["ignore", "ignore", "inherit"] } = {}) {
    return this.#spawn("qute", ["-b", `qutes://${this.seeds}`, "--tls-ca", "ca.pem", ...as, ...words(command)], stdio);
  }

  /** Runs `qute`, and returns its standard output. */
  async run(command, input = "") {
    const child = this.start(command, { stdio: "pipe" });
    child.stdin.on("error", () => {}).end(input);
    const [out, errors, [code]] = await Promise.all([text(child.stdout), text(child.stderr), child.ended]);
    if (code !== 0) throw new Error(`qute ${command}: ${errors}`);
    return out;
  }

  async json(command) {
    return JSON.parse(await this.run(`${command} --output json`));
  }

  /** Starts a command that serves a console, and returns the process with the `address` that it prints. */
  async console(command = "console --port 0 --interval 500ms", as = undefined) {
    const child = this.start(command, { as, stdio: ["ignore", "pipe", "inherit"] });
    for await (const line of createInterface(child.stdout)) {
      if (line.startsWith("console ")) return Object.assign(child, { address: line.slice("console ".length) });
    }
    throw new Error(`qute ${command} has printed no address`);
  }

  async stop() {
    this.children.forEach((it) => it.kill("SIGKILL"));
    await Promise.all(this.children.map((it) => it.ended));
    rmSync(this.dir, { recursive: true });
  }
}
