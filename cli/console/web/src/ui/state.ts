// The state of components. A component calls the same hooks in the same order each time.

type Cleanup = (() => void) | void;

let running: { state: State; hooksCalled: number } | undefined;
const dueEffects: (() => void)[] = [];

/** An error in one component must not leave the others half updated. */
function isolated<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch (error) {
    reportError(error);
  }
}

/** Of one component, as long as it is in the tree. */
export class State {
  readonly cells: { current: unknown }[] = [];
  readonly cleanups = new Map<object, Cleanup>();
  hasChanged = false;

  constructor(public onChange?: () => void) {}

  run<T>(component: () => T): T | undefined {
    this.hasChanged = false;
    running = { state: this, hooksCalled: 0 };
    const output = isolated(component);
    running = undefined;
    return output;
  }

  dispose(): void {
    this.onChange = undefined;
    for (const cleanup of this.cleanups.values()) if (cleanup) isolated(cleanup);
  }
}

export function runEffects(): void {
  dueEffects.splice(0).forEach(isolated);
}

function useCell<T>(initial: T): [{ current: T }, State] {
  if (!running) throw new Error("a hook was called outside of a component");
  const cell = (running.state.cells[running.hooksCalled++] ??= { current: initial });
  return [cell as { current: T }, running.state];
}

export function useRef<T>(initial: T | null): { current: T | null } {
  return useCell(initial)[0];
}

type Setter<T> = (next: T | ((old: T) => T)) => void;

export function useState<T>(initial: T): [T, Setter<T>];
export function useState<T>(): [T | undefined, Setter<T | undefined>];
export function useState(initial?: unknown): [unknown, Setter<unknown>] {
  const [cell, state] = useCell(initial);
  const set = (next: unknown): void => {
    const old = cell.current;
    cell.current = typeof next === "function" ? (next as (old: unknown) => unknown)(old) : next;
    if (Object.is(old, cell.current)) return;
    state.hasChanged = true;
    state.onChange?.();
  };
  return [cell.current, set];
}

/** Computes the value at first, and again when an input has changed. */
export function useMemo<T>(compute: () => T, inputs: unknown[]): T {
  const last = useRef<{ value: T; inputs: unknown[] }>(null);
  if (!last.current?.inputs.every((it, index) => Object.is(it, inputs[index]))) {
    last.current = { value: compute(), inputs };
  }
  return last.current.value;
}

/** Runs when the document is up to date. Its cleanup runs before its next run, and before its elements are removed. */
export function useEffect(effect: () => Cleanup, inputs: unknown[]): void {
  const [id, { cleanups }] = useCell(null);
  const run = (): void => {
    const cleanup = cleanups.get(id);
    cleanups.delete(id);
    cleanup?.();
    cleanups.set(id, effect());
  };
  useMemo(() => dueEffects.push(run), inputs);
}
