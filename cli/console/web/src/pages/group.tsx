// One group or queue.

import { count, counted, duration, rate } from "../format";
import { msUntilGone, series } from "../history";
import { useWatch } from "../hooks";
import { Deletion, Opener } from "../parts/dialog";
import { Graph } from "../parts/graph";
import { Badge, Figures, Shown } from "../parts/states";
import { numbers, Table } from "../parts/table";
import { link } from "../route";
import type { Group, Overview } from "../shapes";
import { useState, type VNode } from "../ui";
import { untilGone } from "./groups";
import { Reset } from "./reset";

const short = (member: string | null): VNode => <code>{member?.slice(0, 8)}</code>;

function Members({ group }: { group: Group }): VNode {
  return (
    <Table
      name="Members"
      rows={group.members}
      id={(it) => it.id}
      empty="No member is running."
      columns={[
        { title: "Member", cell: (it) => short(it.id) },
        { title: "Client", sort: (it) => it.client, cell: (it) => <bdi>{it.client}</bdi> },
        { title: "Instance", sort: (it) => it.instance, cell: (it) => <bdi>{it.instance}</bdi> },
        {
          title: "Holds",
          cell: (it) => (it.held === undefined ? it.claims.join(", ") || "nothing" : counted(it.held, "record")),
        },
      ]}
    />
  );
}

function Partitions({ group }: { group: Group }): VNode {
  const place = (it: Group["partitions"][number]): string => `${it.topic ?? it.topic_id}/${it.partition}`;
  return (
    <Table<Group["partitions"][number]>
      name="Partitions"
      rows={group.partitions}
      id={(it) => `${it.topic_id}/${it.partition}`}
      empty="The group has no partitions."
      columns={[
        {
          title: "Partition",
          sort: place,
          cell: (it) => {
            const next = { partition: `${it.partition}`, from: `${it.committed ?? "start"}` };
            return it.topic ? (
              <a href={link(["topics", it.topic, "records"], next)}>{place(it)}</a>
            ) : (
              `${place(it)} (deleted)`
            );
          },
        },
        numbers("Committed", (it) => it.committed),
        numbers("End", (it) => it.high_watermark),
        numbers("Lag", (it) => it.lag),
        numbers("Lag in time", (it) => it.lag_ms, duration),
        { title: group.queue ? "Watched by" : "Member", cell: (it) => short(it.member) },
      ]}
    />
  );
}

/** Only a group's programs know where its dead letters go, so the user names the topic. */
function DeadLetterChoice({ topics }: { topics: string[] }): VNode {
  const likely = topics.filter((it) => /dead|dl[qt]|fail/i.test(it));
  const [topic, setTopic] = useState(likely[0] ?? topics[0] ?? "");
  return (
    <div class="bar">
      <select
        aria-label="Topic of dead letters"
        value={topic}
        onChange={(event) => setTopic(event.currentTarget.value)}
      >
        {[...new Set([...likely, ...topics])].map((it) => (
          <option value={it}>{it}</option>
        ))}
      </select>
      <a class="button" href={link(["topics", topic, "dead-letters"])}>
        Show dead letters
      </a>
    </div>
  );
}

export function GroupPage({ name, overview }: { name: string; overview: Overview }): VNode {
  const watched = useWatch("group", { group: name });
  const row = overview.groups.find((it) => it.name === name);
  const { state, queue, partitions = [] } = watched.data ?? {};
  const topics = [...new Set(partitions.flatMap((it) => it.topic ?? []))];
  return (
    <>
      <div class="bar title">
        <h1>{name}</h1>
        {queue && <span class="badge">queue</span>}
        {state && <Badge state={state} />}
        <span class="grow" />
        {!overview.read_only && state && (
          <>
            <Opener label="Reset offsets">
              {(close) => <Reset group={name} topics={topics} isQueue={Boolean(queue)} onClose={close} />}
            </Opener>
            <Opener label="Delete group">{(close) => <Deletion kind="group" name={name} onClose={close} />}</Opener>
          </>
        )}
      </div>
      <Shown watched={watched}>
        {(group) => (
          <>
            <Figures
              of={{
                Lag: count(row?.lag),
                "Lag in time": duration(row?.lag_ms),
                "Gone in": untilGone(msUntilGone(name)),
                Committed: rate(row?.out_per_s),
                ...(queue && {
                  Held: count(queue.held),
                  Delayed: count(queue.delayed),
                  Suspects: count(queue.suspects),
                }),
              }}
            />
            <Graph title="Lag in records" lines={{ lag: series(`lag group ${name}`) }} />
            <h2>Members</h2>
            <Members group={group} />
            <h2>Partitions</h2>
            <Partitions group={group} />
            <h2>Dead letters</h2>
            <DeadLetterChoice topics={overview.topics.map((it) => it.name)} />
          </>
        )}
      </Shown>
    </>
  );
}
