// All groups and queues.

import { duration } from "../format";
import { msUntilGone, series } from "../history";
import { Spark } from "../parts/graph";
import { Listing } from "../parts/listing";
import { Badge } from "../parts/states";
import { numbers, Table, type Column } from "../parts/table";
import { link } from "../route";
import type { GroupRow, Overview } from "../shapes";
import type { VNode } from "../ui";

export function untilGone(ms: number | null | undefined): string {
  return ms === Infinity ? "not falling" : ms === 0 ? "caught up" : duration(ms);
}

const COLUMNS: Column<GroupRow>[] = [
  {
    title: "Group",
    sort: (it) => it.name,
    cell: (it) => (
      <>
        <a href={link(["groups", it.name])}>{it.name}</a> {it.is_queue && <span class="badge">queue</span>}
      </>
    ),
  },
  { title: "State", sort: (it) => it.state, cell: (it) => <Badge state={it.state} /> },
  numbers("Members", (it) => it.members),
  numbers("Lag", (it) => it.lag),
  { title: "", class: "tight", cell: (it) => <Spark values={series(`lag group ${it.name}`)} /> },
  numbers("Lag in time", (it) => it.lag_ms, duration),
  numbers("Gone in", (it) => msUntilGone(it.name), untilGone),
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
