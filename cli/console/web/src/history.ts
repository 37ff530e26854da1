// The figures of the last overviews, for graphs. Only the page keeps them.

import type { Overview } from "./shapes";

const POINTS_MAX = 90;
/** Commits come every few seconds, so a shorter trend would jump. */
const TREND_SECONDS = 30;

export type Series = (number | null)[];
export type Subject = "cluster" | `topic ${string}` | `group ${string}`;
type Name = `${"in" | "out" | "lag"} ${Subject}`;

/** Unix seconds. Every series has one value for each. */
export const times: number[] = [];
let all = new Map<Name, Series>();

export function remember(overview: Overview): void {
  const next = new Map<Name, Series>();
  const add = (name: Name, value: number | null): void => {
    const values = all.get(name) ?? times.map(() => null);
    if (values.push(value) > POINTS_MAX) values.shift();
    next.set(name, values);
  };
  add("in cluster", overview.in_per_s);
  add("out cluster", overview.out_per_s);
  for (const topic of overview.topics) {
    add(`in topic ${topic.name}`, topic.in_per_s);
    add(`out topic ${topic.name}`, topic.out_per_s);
  }
  for (const group of overview.groups) add(`lag group ${group.name}`, group.lag);
  if (times.push(Date.now() / 1000) > POINTS_MAX) times.shift();
  all = next;
}

export function series(name: Name): Series {
  return all.get(name) ?? times.map(() => null);
}

/** Milliseconds until a lag is gone, if it goes on as since its recent peak. Infinite unless it falls; null at first. */
export function msUntilGone(group: string): number | null {
  const [lags, now] = [series(`lag group ${group}`), times.at(-1) ?? 0];
  const recent = times.flatMap((at, index) => {
    const lag = lags[index];
    return lag != null && now - at <= TREND_SECONDS ? [{ at, lag }] : [];
  });
  const last = recent.at(-1);
  if (last?.lag === 0) return 0;
  if (!last || recent.length < 2) return null;
  const peak = recent.reduce((most, it) => (it.lag > most.lag ? it : most));
  return peak.lag > last.lag ? (1000 * last.lag * (last.at - peak.at)) / (peak.lag - last.lag) : Infinity;
}
