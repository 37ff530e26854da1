// The two calls of the server. Events come through `fetch`, because `EventSource` cannot send the token in a header.

import { createParser } from "eventsource-parser";
import type { Changes, Failure, Views } from "./shapes";

const DISCONNECTED: Failure = { kind: "disconnected", message: "The console's server does not answer." };

/** Moves the token from the printed address to storage that only this origin can read. A cookie would go to all ports. */
export function takeToken(): boolean {
  const token = /^#token=(\w+)$/.exec(location.hash)?.[1];
  if (token === undefined) return false;
  localStorage.setItem("token", token);
  history.replaceState(null, "", "#/");
  return true;
}

function post(path: string, body: object, signal?: AbortSignal): Promise<Response> {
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
  try {
    const response = await post("/api/watch", { view, ...parameters }, signal);
    if (!response.ok || !response.body) {
      listener.failure((await response.json()) as Failure);
      return true;
    }
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let read = await reader.read(); !read.done && !signal.aborted; read = await reader.read()) {
      parser.feed(read.value);
    }
  } catch {
    // Reported below, like a stream that just stops.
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
    const response = await post("/api/change", { change: name, ...parameters });
    const body: unknown = await response.json();
    return response.ok ? { done: body as Changes[C][1] } : { failure: body as Failure };
  } catch {
    return { failure: { ...DISCONNECTED, hint: "The change may have been made." } };
  }
}
