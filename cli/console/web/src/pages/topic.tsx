// One topic: its partitions and settings, and the tabs for its records and dead letters.

import { count, rate, size } from "../format";
import { series } from "../history";
import { useWatch } from "../hooks";
import { Deletion, Opener } from "../parts/dialog";
import { Graph } from "../parts/graph";
import { Figures, Shown } from "../parts/states";
import { numbers, Table } from "../parts/table";
import { link, type Route } from "../route";
import type { Overview, Partition } from "../shapes";
import type { VNode } from "../ui";
import { DeadLettersTab } from "./dead-letters";
import { GroupTable } from "./groups";
import { Produce } from "./produce";
import { RecordTab } from "./record";
import { RecordsTab } from "./records";
import { Settings } from "./settings";

const TABS = { "": "Overview", records: "Records", "dead-letters": "Dead letters" };

function records({ log_start_offset: start, high_watermark: end }: Partition): number | null {
  return start === null || end === null ? null : end - start;
}

function Replicas({ partition }: { partition: Partition }): VNode {
  return (
    <div class="bar">
      {partition.leader === null && <span class="badge fail">no leader</span>}
      {partition.replicas.map((it) => {
        const lack =
          it.state === "dead" ? "dead" : it.role !== "voter" ? it.role : it.in_step === false ? "behind" : "";
        const note = lack || (it.broker === partition.leader ? "leader" : "");
        return (
          <span class={`badge ${lack === "dead" ? "fail" : lack ? "warn" : note && "ok"}`}>
            {it.name || it.address || it.broker}
            {note && ` · ${note}`}
          </span>
        );
      })}
    </div>
  );
}

function OverviewTab({ name, overview }: { name: string; overview: Overview }): VNode {
  const topic = useWatch("topic", { topic: name });
  const row = overview.topics.find((it) => it.name === name);
  return (
    <Shown watched={topic}>
      {({ partitions, settings, sizes }) => {
        const bytes = partitions.reduce((all, it) => all + (sizes[it.partition] ?? NaN), 0);
        const counts = partitions.map(records).filter((it) => it !== null);
        const [most, sum] = [Math.max(0, ...counts), counts.reduce((a, b) => a + b, 0)];
        return (
          <>
            <Figures
              of={{
                Records: count(counts.length > 0 ? sum : null),
                Size: size(Number.isNaN(bytes) ? null : bytes),
                Partitions: count(partitions.length),
                "Skew (max / mean)": sum > 0 ? `${((most * counts.length) / sum).toFixed(2)}×` : count(null),
                Written: rate(row?.in_per_s),
                Committed: rate(row?.out_per_s),
              }}
            />
            <Graph
              title="Records a second"
              lines={{ written: series(`in topic ${name}`), committed: series(`out topic ${name}`) }}
            />
            <h2>Partitions</h2>
            <Table<Partition>
              name="Partitions"
              rows={partitions}
              id={(it) => it.partition}
              empty="There are none."
              columns={[
                {
                  title: "Partition",
                  sort: (it) => it.partition,
                  cell: (it) => (
                    <a href={link(["topics", name, "records"], { partition: `${it.partition}` })}>{it.partition}</a>
                  ),
                },
                numbers("Start", (it) => it.log_start_offset),
                numbers("End", (it) => it.high_watermark),
                numbers("Records", records),
                numbers("Size", (it) => sizes[it.partition], size),
                {
                  title: "Share",
                  cell: (it) => <progress aria-label="Share" value={records(it) ?? 0} max={most || 1} />,
                },
                { title: "Replicas", cell: (it) => <Replicas partition={it} /> },
              ]}
            />
            <h2>Groups</h2>
            <GroupTable
              rows={overview.groups.filter((it) => it.topics.includes(name))}
              empty="No group reads this topic."
            />
            <Settings topic={name} settings={settings} isReadOnly={overview.read_only} />
          </>
        );
      }}
    </Shown>
  );
}

export function TopicPage({ name, route, overview }: { name: string; route: Route; overview: Overview }): VNode {
  const [, , tab = "", partition, offset] = route.path;
  return (
    <>
      <div class="bar title">
        <h1 class="grow">{name}</h1>
        {!overview.read_only && overview.topics.some((it) => it.name === name) && (
          <>
            <Opener label="Produce a record">{(close) => <Produce topic={name} onClose={close} />}</Opener>
            <Opener label="Delete topic">{(close) => <Deletion kind="topic" name={name} onClose={close} />}</Opener>
          </>
        )}
      </div>
      <nav class="tabs" aria-label="Topic">
        {Object.entries(TABS).map(([id, title]) => (
          <a href={link(["topics", name, id])} aria-current={id === tab ? "page" : undefined}>
            {title}
          </a>
        ))}
      </nav>
      {tab === "records" ? (
        /^\d+\/\d+$/.test(`${partition}/${offset}`) ? (
          <RecordTab
            key={route.path.join()}
            topic={name}
            partition={Number(partition)}
            offset={Number(offset)}
            isReadOnly={overview.read_only}
          />
        ) : (
          <RecordsTab
            topic={name}
            query={route.query}
            partitions={overview.topics.find((it) => it.name === name)?.partitions ?? 0}
          />
        )
      ) : tab === "dead-letters" ? (
        <DeadLettersTab topic={name} isReadOnly={overview.read_only} />
      ) : (
        <OverviewTab name={name} overview={overview} />
      )}
    </>
  );
}
