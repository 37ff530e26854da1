// One group or queue.

import { count, counted, duration, rate } from "../format";
import { series } from "../history";
import { useWatch } from "../hooks";
import { Deletion, Opener } from "../parts/dialog";
import { Graph } from "../parts/graph";
import { Figures, Shown } from "../parts/states";
import { Name, numbers, Table } from "../parts/table";
import { link } from "../route";
import type { Group, Overview } from "../shapes";
import { useState, type VNode } from "../ui";
import { GroupState, untilGone } from "./groups";
import { JobList } from "./jobs";
import { Pausing, QueueFigures } from "./queue";
import { Reset } from "./reset";

const REDRIVE_DELETION =
  "Without this group, the next redrive writes all dead letters back, also those that were redriven before.";
const QUEUE_DELETION = "The queue forgets which jobs are finished or cancelled, so the next worker can run them again.";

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
          cell: (it) =>
            it.held === undefined ? <bdi>{it.claims.join(", ") || "nothing"}</bdi> : counted(it.held, "record"),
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
              <Name text={place(it)} href={link(["topics", it.topic, "records"], next)} />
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
  const { state, queue, jobs, partitions = [] } = watched.data ?? {};
  const isRedrive = name.startsWith("qute-redrive") && partitions.length > 0;
  const topics = [...new Set(partitions.flatMap((it) => it.topic ?? []))];
  return (
    <>
      <div class="bar title">
        <h1>{name}</h1>
        {queue && <span class="badge">queue</span>}
        {state && <GroupState group={{ state, jobs }} />}
        <span class="grow" />
        {!overview.read_only && state && (
          <>
            {jobs?.detailed && (
              <Opener label={jobs.paused ? "Resume queue" : "Pause queue"}>
                {(close) => <Pausing group={name} isPaused={jobs.paused} onClose={close} />}
              </Opener>
            )}
            <Opener label="Reset offsets">{(close) => <Reset group={name} topics={topics} onClose={close} />}</Opener>
            <Opener label="Delete group">
              {(close) => (
                <Deletion
                  kind="group"
                  name={name}
                  warning={isRedrive ? REDRIVE_DELETION : queue && QUEUE_DELETION}
                  onClose={close}
                />
              )}
            </Opener>
          </>
        )}
      </div>
      <Shown watched={watched}>
        {(group) => (
          <>
            {isRedrive && (
              <p class="note">This group remembers which dead letters were redriven. It has lag while others wait.</p>
            )}
            {jobs && <QueueFigures queue={jobs} />}
            <Figures
              of={{
                Lag: count(row?.lag),
                "Lag in time": duration(row?.lag_ms),
                "Gone in": untilGone(name, jobs),
                [queue ? "Finished" : "Committed"]: rate(row?.out_per_s),
                ...(queue && { Suspects: count(queue.suspects) }),
              }}
            />
            {jobs?.detailed && <JobList group={name} queue={jobs} isReadOnly={overview.read_only} />}
            <Graph title="Lag in records" lines={{ lag: series(`lag group ${name}`) }} />
            <h2>Members</h2>
            <Members group={group} />
            <h2>Partitions</h2>
            <Partitions group={group} />
            <h2>Dead letters</h2>
            <DeadLetterChoice topics={isRedrive ? topics : overview.topics.map((it) => it.name)} />
          </>
        )}
      </Shown>
    </>
  );
}
