// All topics.

import { count, rate, size } from "../format";
import { series } from "../history";
import { useWatch } from "../hooks";
import { Opener } from "../parts/dialog";
import { Spark } from "../parts/graph";
import { Listing } from "../parts/listing";
import { Name, numbers, Table, type Column } from "../parts/table";
import { link } from "../route";
import type { Overview, TopicRow } from "../shapes";
import type { VNode } from "../ui";
import { CreateTopic } from "./create-topic";

const COLUMNS: Column<TopicRow & { bytes?: number | null }>[] = [
  {
    title: "Topic",
    sort: (it) => it.name,
    cell: (it) => (
      <>
        <Name text={it.name} href={link(["topics", it.name])} />{" "}
        {it.leaderless > 0 && <span class="badge fail">{count(it.leaderless)} without a leader</span>}
      </>
    ),
  },
  numbers("Partitions", (it) => it.partitions),
  numbers("Records", (it) => it.records),
  numbers("Size", (it) => it.bytes, size),
  numbers("Written", (it) => it.in_per_s, rate),
  { title: "", class: "tight", cell: (it) => <Spark values={series(`in topic ${it.name}`)} /> },
  numbers("Committed", (it) => it.out_per_s, rate),
  { title: "", class: "tight", cell: (it) => <Spark values={series(`out topic ${it.name}`)} /> },
  numbers("Largest lag", (it) => it.lag),
];

export function TopicsPage({ overview: { topics, trouble, read_only } }: { overview: Overview }): VNode {
  const sizes = new Map(useWatch("sizes", {}).data);
  const create = !read_only && <Opener label="Create a topic">{(close) => <CreateTopic onClose={close} />}</Opener>;
  const empty =
    topics.length > 0 ? "No topic matches." : "There is no topic that you may see. `qute topic create NAME` makes one.";
  return (
    <Listing
      title="Topics"
      rows={topics.map((it) => ({ ...it, bytes: sizes.get(it.name) }))}
      trouble={trouble}
      action={create}
    >
      {(rows) => <Table name="Topics" rows={rows} columns={COLUMNS} id={(it) => it.name} empty={empty} />}
    </Listing>
  );
}
