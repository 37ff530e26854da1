// The two calls of the server. Events come through `fetch`, because `EventSource` cannot send the token in a header.

import { createParser } from "eventsource-parser";
import type { Changes, Failure, Views } from "./shapes";

/** The server sends something every 15 s. */
const SILENCE_MAX_MS = 35_000;
const CONNECT_MAX_MS = 10_000;
const CHANGE_MAX_MS = 120_000;
const DISCONNECTED: Failure = { kind: "disconnected", message: "The console's server does not answer." };

/** Moves the token from the printed address to storage that only this origin can read. A cookie would go to all ports. */
export function takeToken(page = "#/"): boolean {
  const token = /^#token=(\w+)$/.exec(location.hash)?.[1];
  if (token === undefined) return false;
  localStorage.setItem("token", token);
  history.replaceState(null, "", page);
  return true;
}

function post(path: string, body: object, signal: AbortSignal): Promise<Response> {
  const headers = { "content-type": "application/json", authorization: `Bearer ${localStorage.getItem("token")}` };
  return fetch(path, { method: "POST", headers, body: JSON.stringify(body), signal });
}

export interface Listener<T> {
  data: (message: T) => void;
  failure: (failure: Failure) => void;
}

/** Follows a view. Resolves to true once it has ended for good, and to false if the connection broke. */
export async function watch<V extends keyof Views>(
  view: V,
  parameters: Views[V][0],
  listener: Listener<Views[V][1]>,
  signal: AbortSignal,
): Promise<boolean> {
  let hasEnded = false;
  const parser = createParser({
    onEvent({ event, data }) {
      if (event === "end") hasEnded = true;
      else if (event === "failure") listener.failure(JSON.parse(data) as Failure);
      else listener.data(JSON.parse(data) as Views[V][1]);
    },
  });
  const silent = new AbortController();
  const wait = (): number => setTimeout(() => silent.abort(), SILENCE_MAX_MS);
  let timer = wait();
  try {
    const response = await post("/api/watch", { view, ...parameters }, AbortSignal.any([signal, silent.signal]));
    if (!response.ok || !response.body) {
      listener.failure((await response.json()) as Failure);
      return true;
    }
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let read = await reader.read(); !read.done && !signal.aborted; read = await reader.read()) {
      clearTimeout(timer);
      timer = wait();
      parser.feed(read.value);
    }
  } catch {
    // Reported below, like a stream that just stops.
  } finally {
    clearTimeout(timer);
  }
  if (!hasEnded && !signal.aborted) listener.failure(DISCONNECTED);
  return hasEnded;
}

export type Outcome<T> = { done: T } | { failure: Failure };

export async function change<C extends keyof Changes>(
  name: C,
  parameters: Changes[C][0],
): Promise<Outcome<Changes[C][1]>> {
  try {
    // Without a free connection, the browser would send the change at some later time.
    await fetch("/icon.svg", { method: "HEAD", signal: AbortSignal.timeout(CONNECT_MAX_MS) });
  } catch {
    return { failure: { ...DISCONNECTED, hint: "Nothing was changed. If other windows show the console, close one." } };
  }
  try {
    const response = await post("/api/change", { change: name, ...parameters }, AbortSignal.timeout(CHANGE_MAX_MS));
    const body: unknown = await response.json();
    return response.ok ? { done: body as Changes[C][1] } : { failure: body as Failure };
  } catch {
    return { failure: { ...DISCONNECTED, hint: "The change may have been made, or still go on." } };
  }
}
