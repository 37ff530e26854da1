// The values of topic settings, with units. They are exact, so that a form can send back what it has shown.

import { ungrouped } from "./format";

const NO_LIMIT = "no limit";
const DURATIONS = { day: 86_400_000n, h: 3_600_000n, min: 60_000n, s: 1000n, ms: 1n };
const SIZES = {
  TiB: 2n ** 40n,
  TB: 10n ** 12n,
  GiB: 2n ** 30n,
  GB: 10n ** 9n,
  MiB: 2n ** 20n,
  MB: 10n ** 6n,
  KiB: 1024n,
  B: 1n,
};

/** The largest unit first. */
function unitsOf(name: string): [string, bigint][] {
  return Object.entries(name.endsWith("_ms") ? DURATIONS : name.includes("bytes") ? SIZES : {});
}

export function withUnit(name: string, value: string): string {
  if (value === "-1" && unitsOf(name).length > 0) return NO_LIMIT;
  const unit = /^[1-9]\d*$/.test(value) && unitsOf(name).find(([, it]) => BigInt(value) % it === 0n);
  if (!unit) return value;
  const number = BigInt(value) / unit[1];
  return `${number.toLocaleString("en")} ${unit[0]}${unit[0] === "day" && number > 1 ? "s" : ""}`;
}

/** Brokers read the units themselves. */
export function forBroker(name: string, typed: string): string {
  const text = typed.trim();
  return unitsOf(name).length === 0 ? text : text === NO_LIMIT ? "-1" : ungrouped(text);
}

/** Lines of `name=value`. A line without a value has an empty one, which the broker judges. */
export function parseLines(text: string): Record<string, string> {
  const pair = (line: string): [string, string] => {
    const [name = "", ...value] = line.split("=");
    return [name.trim(), forBroker(name.trim(), value.join("="))];
  };
  return Object.fromEntries(
    text
      .split("\n")
      .filter((it) => it.trim())
      .map(pair),
  );
}
