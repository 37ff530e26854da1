// The repeated tasks, as in `qute task list`. The findings name their failing topics.

import { count, duration } from "../format";
import { Badge } from "../parts/states";
import { Name, numbers, Table, type Column } from "../parts/table";
import { link } from "../route";
import type { Task } from "../shapes";
import type { VNode } from "../ui";

const age = (task: Task, ms: number | null): number | null => (ms === null ? null : Math.max(0, task.now_ms - ms));
const ago = (ms: number | null | undefined): string => (ms == null ? "never" : `${duration(ms)} ago`);
const needsAttention = ({ state }: Task): number => Number(state === "late" || state === "failing");

const COLUMNS: Column<Task>[] = [
  { title: "Task", sort: (it) => it.id, cell: (it) => <Name text={it.id} href={link(["groups", it.group])} /> },
  { title: "State", sort: (it) => it.state, cell: (it) => <Badge state={it.state} /> },
  { title: "Runner", sort: (it) => it.runner, cell: (it) => <Name text={it.runner} /> },
  numbers("Every", (it) => it.interval_ms, duration),
  {
    ...numbers<Task>("Last success", (it) => age(it, it.last_success_ms)),
    // A failing topic may not say when it was last complete.
    cell: (it) =>
      it.last_success_ms === null && it.failing_topics_total > 0 ? "unknown" : ago(age(it, it.last_success_ms)),
  },
  numbers("Behind", (it) => it.behind_ms, duration),
  {
    title: "Records behind",
    class: "number",
    sort: (it) => it.pending_records,
    cell: (it) => `${it.count_complete ? "" : "at least "}${count(it.pending_records)}`,
  },
  numbers("Failing topics", (it) => it.failing_topics_total),
  {
    title: "Last error",
    class: "prose",
    cell: (it) => it.last_error && <bdi>{`${ago(age(it, it.last_error_ms))}: ${it.last_error}`}</bdi>,
  },
];

export function TaskTable({ tasks }: { tasks: Task[] }): VNode {
  return (
    <Table
      name="Tasks"
      rows={tasks.toSorted((a, b) => needsAttention(b) - needsAttention(a))}
      columns={COLUMNS}
      id={(it) => `${it.group}\n${it.id}`}
      empty="No task was found. `qute agent` records its compactions, archives and mirrors here."
    />
  );
}
