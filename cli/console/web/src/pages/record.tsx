// One whole record.

import { counted, time } from "../format";
import { useWatch } from "../hooks";
import { BytesView, Preview } from "../parts/bytes";
import { Figures, Shown } from "../parts/states";
import { Table } from "../parts/table";
import { link, recordLink } from "../route";
import type { VNode } from "../ui";

export function RecordTab(at: { topic: string; partition: number; offset: number }): VNode {
  const record = useWatch("record", at, { once: true });
  const around = link(["topics", at.topic, "records"], { partition: `${at.partition}`, from: `${at.offset}` });
  return (
    <Shown watched={record}>
      {({ key, value, headers, dead_letter: origin, timestamp_ms, broker_time_ms }) => (
        <>
          <Figures
            of={{
              Partition: at.partition,
              Offset: <a href={around}>{at.offset}</a>,
              Stored: <small>{time(broker_time_ms)}</small>,
              "Producer's timestamp": <small>{time(timestamp_ms)}</small>,
            }}
          />
          {origin && (
            <p class="note">
              Dead letter of{" "}
              <a href={recordLink(origin)}>
                {origin.topic} {origin.partition} / {origin.offset}
              </a>{" "}
              after {counted(origin.attempts, "attempt")}: <bdi>{origin.error}</bdi>
            </p>
          )}
          <BytesView title="Key" bytes={key} />
          <BytesView title="Value" bytes={value} />
          <h2>Headers</h2>
          <Table
            name="Headers"
            rows={[...headers.entries()]}
            id={([index]) => index}
            empty="The record has no headers."
            columns={[
              { title: "Name", cell: ([, it]) => <Preview bytes={it.name} /> },
              { title: "Value", cell: ([, it]) => <Preview bytes={it.value} /> },
            ]}
          />
        </>
      )}
    </Shown>
  );
}
