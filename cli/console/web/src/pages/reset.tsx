// Resets a group's offsets in two steps. The second one sets exactly the offsets that the plan has shown.

import { count, counted, position } from "../format";
import { useChange, useWatch } from "../hooks";
import { Confirmation, Dialog, Field } from "../parts/dialog";
import { Shown } from "../parts/states";
import { Name, numbers, Table } from "../parts/table";
import type { Plan } from "../shapes";
import { useEffect, useState, type VNode } from "../ui";

/** Below feature level 4, a queue knows only an upper bound of the jobs that are dropped. */
function effectOnJobs(moves: Plan["moves"]): string {
  const sum = (name: "dropped_jobs" | "repeated_jobs"): number => moves.reduce((all, it) => all + (it[name] ?? 0), 0);
  const dropped = counted(sum("dropped_jobs"), "unfinished job");
  return moves.some((it) => it.repeated_jobs !== undefined)
    ? `drops ${dropped} and repeats ${counted(sum("repeated_jobs"), "finished job")}`
    : `drops up to ${dropped} and repeats all from there on`;
}

function effect(move: Plan["moves"][number]): string {
  if (move.dropped_jobs !== undefined) return effectOnJobs([move]);
  const { from, to, clamped } = move;
  const by = from === null || to === null ? null : to - from;
  const text = by === null ? "" : by > 0 ? `skips ${count(by)}` : by < 0 ? `repeats ${count(-by)}` : "same offset";
  return clamped ? `${text} (nearest offset)` : text;
}

interface Props {
  group: string;
  topics: string[];
  onClose: () => void;
}

export function Reset({ group, topics, onClose }: Props): VNode {
  const [form, setForm] = useState({ to: "start", topic: "" });
  const [isAsked, setAsked] = useState(false);
  const [confirm, setConfirm] = useState("");
  const [force, setForce] = useState(false);
  const plan = useWatch("reset_plan", isAsked ? { group, to: position(form.to), topic: form.topic || null } : null, {
    once: true,
  });
  const resetting = useChange("reset", onClose);
  const moves = plan.data?.moves;
  const isHeld = moves?.some((it) => it.member !== null) ?? false;
  const edit = (changed: Partial<typeof form>): void => {
    setForm({ ...form, ...changed });
    setAsked(false);
    setConfirm("");
    setForce(false);
    plan.retry();
  };
  useEffect(() => resetting.failure && edit({}), [resetting.failure]);
  const submit = (): void => {
    if (!moves) return setAsked(true);
    resetting.run({ group, moves: moves.filter((it) => it.topic !== null), force: force && isHeld, confirm });
  };
  return (
    <Dialog
      title="Reset offsets"
      action={moves ? "Reset" : "Show the plan"}
      isDangerous={Boolean(moves)}
      isReady={!moves || (confirm === group && (force || !isHeld))}
      changing={resetting}
      onSubmit={submit}
      onClose={onClose}
    >
      <Field
        label="To: start, end, an offset, +N, -N, @-1h or @2026-01-31"
        value={form.to}
        onInput={(to) => edit({ to })}
      />
      <label>
        <span>Topic</span>
        <select value={form.topic} onChange={(event) => edit({ topic: event.currentTarget.value })}>
          <option value="">all that it reads</option>
          {topics.map((it) => (
            <option value={it}>{it}</option>
          ))}
        </select>
      </label>
      {isAsked && (
        <Shown watched={plan}>
          {({ moves: rows }) => (
            <Table<Plan["moves"][number]>
              name="Plan"
              rows={rows}
              id={(it) => `${it.topic}/${it.partition}`}
              empty="There is nothing to reset."
              columns={[
                { title: "Partition", class: "tight", cell: (it) => <Name text={`${it.topic}/${it.partition}`} /> },
                numbers("From", (it) => it.from),
                numbers("To", (it) => it.to),
                { title: "Effect", cell: effect },
              ]}
            />
          )}
        </Shown>
      )}
      {moves?.some((it) => it.dropped_jobs) && (
        <p class="note">In all, this {effectOnJobs(moves)}. Dropped jobs never run, even scheduled ones.</p>
      )}
      {isHeld && (
        <label class="check">
          <input type="checkbox" checked={force} onChange={(event) => setForce(event.currentTarget.checked)} />
          Members are running: restart them at the new offsets
        </label>
      )}
      {moves && <Confirmation name={group} value={confirm} onInput={setConfirm} />}
    </Dialog>
  );
}
