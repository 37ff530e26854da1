// Views and changes as the state of a component.

import { change, watch } from "./api";
import type { Changes, Failure, Views } from "./shapes";
import { useEffect, useRef, useState } from "./ui";

const RECONNECT_MS = 1000;

/** A hidden tab must not put load on the cluster. */
function useVisible(): boolean {
  const [isVisible, setVisible] = useState(!document.hidden);
  useEffect(() => {
    const update = (): void => setVisible(!document.hidden);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  return isVisible;
}

export interface Watched<T> {
  /** The last message. It stays after a failure. */
  data?: T;
  failure?: Failure;
  hasEnded?: boolean;
  retry: () => void;
}

interface Options<T> {
  /** The view ends by itself: it goes on in a hidden tab, and is not repeated after a lost connection. */
  once?: boolean;
  /** Gets every message, also those that are never rendered. */
  each?: (message: T) => void;
}

/** Follows a view, unless the parameters are null. */
export function useWatch<V extends keyof Views>(
  view: V,
  parameters: Views[V][0] | null,
  { once = false, each }: Options<Views[V][1]> = {},
): Watched<Views[V][1]> {
  const key = JSON.stringify(parameters);
  const [state, setState] = useState<Omit<Watched<Views[V][1]>, "retry"> & { key?: string }>({});
  const [attempt, setAttempt] = useState(0);
  const isWanted = useVisible() || once;
  const latest = useRef(each);
  latest.current = each;
  useEffect(() => {
    if (parameters === null || !isWanted) return;
    const stop = new AbortController();
    const add = (more: typeof state): void => setState((old) => ({ ...(old.key === key && old), ...more, key }));
    const listener = {
      data(data: Views[V][1]): void {
        latest.current?.(data);
        setState({ key, data });
      },
      failure: (failure: Failure): void => add({ failure }),
    };
    void (async () => {
      while (!(await watch(view, parameters, listener, stop.signal)) && !once && !stop.signal.aborted) {
        await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
      }
      if (!stop.signal.aborted) add({ hasEnded: true });
    })();
    return () => stop.abort();
  }, [view, key, attempt, isWanted]);
  const retry = (): void => {
    setState({});
    setAttempt((it) => it + 1);
  };
  return { ...(state.key === key && state), retry };
}

export interface Changing<C extends keyof Changes> {
  isBusy: boolean;
  failure?: Failure;
  run: (parameters: Changes[C][0]) => void;
}

export function useChange<C extends keyof Changes>(name: C, onDone: (answer: Changes[C][1]) => void): Changing<C> {
  const [state, setState] = useState<Omit<Changing<C>, "run">>({ isBusy: false });
  // The state would tell a second submit only after the next rendering.
  const isRunning = useRef(false);
  const run = (parameters: Changes[C][0]): void => {
    if (isRunning.current) return;
    isRunning.current = true;
    setState({ isBusy: true });
    void change(name, parameters).then((outcome) => {
      isRunning.current = false;
      setState({ isBusy: false, failure: "failure" in outcome ? outcome.failure : undefined });
      if ("done" in outcome) onDone(outcome.done);
    });
  };
  return { ...state, run };
}
