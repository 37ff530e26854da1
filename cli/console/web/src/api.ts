// The two kinds of call: views and changes.

import type { Changes, Failure, Views } from "./shapes";
import { connect, CONNECT_MAX_MS, DISCONNECTED, Socket, type Reply } from "./socket";

const CHANGE_MAX_MS = 120_000;

/** Moves the token from the printed address to storage that only this origin can read. A cookie would go to all ports. */
export function takeToken(page = "#/"): boolean {
  const token = /^#token=(\w+)$/.exec(location.hash)?.[1];
  if (token === undefined) return false;
  localStorage.setItem("token", token);
  history.replaceState(null, "", page);
  return true;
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
  if (signal.aborted) return false;
  const tell = ({ data, failure }: Reply): void => {
    if (failure) listener.failure(failure);
    else if (data !== undefined) listener.data(data as Views[V][1]);
  };
  const socket = await connect();
  const last =
    socket instanceof Socket ? await socket.call("watch", { view, ...parameters }, signal, tell) : { failure: socket };
  if (!signal.aborted) tell(last);
  return last.failure !== DISCONNECTED;
}

export type Outcome<T> = { done: T } | { failure: Failure };

/** Sends a change once, and only to a server that has just answered: one that hangs would make it at some later time. */
export async function change<C extends keyof Changes>(
  name: C,
  parameters: Changes[C][0],
): Promise<Outcome<Changes[C][1]>> {
  const unsent = (failure: Failure): Outcome<never> => ({ failure: { ...failure, hint: "Nothing was changed." } });
  // Timers stand still while the machine sleeps, and the date does not.
  const [signal, deadline] = [AbortSignal.timeout(CONNECT_MAX_MS), Date.now() + CONNECT_MAX_MS];
  const socket = await connect();
  if (!(socket instanceof Socket)) return unsent(socket);
  if ((await socket.call("ping", {}, signal)).failure || Date.now() > deadline) return unsent(DISCONNECTED);
  const body = { change: name, ...parameters };
  const { data, failure } = await socket.call("change", body, AbortSignal.timeout(CHANGE_MAX_MS));
  if (failure === DISCONNECTED)
    return { failure: { ...failure, hint: "The change may have been made, or still go on." } };
  return failure ? { failure } : { done: data as Changes[C][1] };
}
