// All groups and queues.

import { duration } from "../format";
import { msUntilGone, series } from "../history";
import { Spark } from "../parts/graph";
import { Listing } from "../parts/listing";
import { Badge } from "../parts/states";
import { Name, numbers, Table, type Column } from "../parts/table";
import { link } from "../route";
import type { GroupRow, Overview, QueueStatus } from "../shapes";
import type { VNode } from "../ui";

/** Retrying and parked jobs are no lag, but a queue that has some has not caught up. */
export function untilGone(group: string, queue?: QueueStatus): string {
  if (queue?.conditions.includes("failing")) return "jobs fail";
  const ms = msUntilGone(group);
  if (ms === 0) return queue && queue.retrying + queue.parked > 0 ? "jobs remain" : "caught up";
  // These groups work in rounds, and their tasks show whether a round is missed.
  if (/^qute-(compact$|archive)/.test(group)) return "next round";
  return ms === Infinity ? "not falling" : duration(ms);
}

/** What needs attention in a queue replaces the state of its membership. */
function states({ state, jobs }: Pick<GroupRow, "state" | "jobs">): string[] {
  return jobs?.conditions.length ? jobs.conditions : [state];
}

export function GroupState({ group }: { group: Pick<GroupRow, "state" | "jobs"> }): VNode {
  return (
    <span class="bar">
      {states(group).map((it) => (
        <Badge state={it} />
      ))}
    </span>
  );
}

const COLUMNS: Column<GroupRow>[] = [
  {
    title: "Group",
    sort: (it) => it.name,
    cell: (it) => (
      <>
        <Name text={it.name} href={link(["groups", it.name])} /> {it.is_queue && <span class="badge">queue</span>}
      </>
    ),
  },
  { title: "State", sort: (it) => states(it).join(), cell: (it) => <GroupState group={it} /> },
  numbers("Members", (it) => it.members),
  numbers("Lag", (it) => it.lag),
  { title: "", class: "tight", cell: (it) => <Spark values={series(`lag group ${it.name}`)} /> },
  numbers("Lag in time", (it) => it.lag_ms, duration),
  { title: "Gone in", class: "number", sort: (it) => msUntilGone(it.name), cell: (it) => untilGone(it.name, it.jobs) },
];

export function GroupTable({ rows, empty }: { rows: GroupRow[]; empty: string }): VNode {
  return <Table name="Groups" rows={rows} columns={COLUMNS} id={(it) => it.name} empty={empty} />;
}

export function GroupsPage({ overview: { groups, trouble } }: { overview: Overview }): VNode {
  const empty = groups.length > 0 ? "No group matches." : "There is no group or queue that you may see.";
  return (
    <Listing title="Groups and queues" rows={groups} trouble={trouble}>
      {(rows) => <GroupTable rows={rows} empty={empty} />}
    </Listing>
  );
}
