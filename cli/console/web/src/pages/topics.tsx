// All topics.

import { count, rate } from "../format";
import { series } from "../history";
import { Spark } from "../parts/graph";
import { Listing } from "../parts/listing";
import { numbers, Table, type Column } from "../parts/table";
import { link } from "../route";
import type { Overview, TopicRow } from "../shapes";
import type { VNode } from "../ui";

const COLUMNS: Column<TopicRow>[] = [
  {
    title: "Topic",
    sort: (it) => it.name,
    cell: (it) => (
      <>
        <a href={link(["topics", it.name])}>{it.name}</a>{" "}
        {it.leaderless > 0 && <span class="badge fail">{count(it.leaderless)} without a leader</span>}
      </>
    ),
  },
  numbers("Partitions", (it) => it.partitions),
  numbers("Records", (it) => it.records),
  numbers("Written", (it) => it.in_per_s, rate),
  { title: "", class: "tight", cell: (it) => <Spark values={series(`in topic ${it.name}`)} /> },
  numbers("Committed", (it) => it.out_per_s, rate),
  { title: "", class: "tight", cell: (it) => <Spark values={series(`out topic ${it.name}`)} /> },
  numbers("Largest lag", (it) => it.lag),
];

export function TopicsPage({ overview: { topics, trouble } }: { overview: Overview }): VNode {
  const empty =
    topics.length > 0 ? "No topic matches." : "There is no topic that you may see. `qute topic create NAME` makes one.";
  return (
    <Listing title="Topics" rows={topics} trouble={trouble}>
      {(rows) => <Table name="Topics" rows={rows} columns={COLUMNS} id={(it) => it.name} empty={empty} />}
    </Listing>
  );
}
