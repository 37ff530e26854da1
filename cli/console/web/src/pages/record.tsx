// One whole record.

import { counted, time } from "../format";
import { useWatch } from "../hooks";
import { BytesView, Preview } from "../parts/bytes";
import { Opener } from "../parts/dialog";
import { Figures, Shown } from "../parts/states";
import { Table } from "../parts/table";
import { link, recordLink } from "../route";
import type { DeadLetters, StoredRecord } from "../shapes";
import { useState, type VNode } from "../ui";
import { Redrive, Redriven } from "./redrive";

function HeaderValue({ name, value }: StoredRecord["headers"][number]): VNode {
  const isTime = name === "qute-deliver-at" && typeof value === "string" && /^\d{1,15}$/.test(value);
  return isTime ? (
    <span>
      {time(Number(value))} <span class="faint mono">({value})</span>
    </span>
  ) : (
    <Preview bytes={value} />
  );
}

interface Props {
  topic: string;
  partition: number;
  offset: number;
  isReadOnly: boolean;
}

export function RecordTab({ topic, partition, offset, isReadOnly }: Props): VNode {
  const at = { topic, partition, offset };
  const [redriven, setRedriven] = useState<DeadLetters>();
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
          {origin && !isReadOnly && (
            <Opener label="Redrive this record">
              {(close) => (
                <Redrive
                  topic={topic}
                  selection={{ records: [[partition, offset]] }}
                  onDone={setRedriven}
                  onClose={close}
                >
                  This writes the record back, unless it was redriven before.
                </Redrive>
              )}
            </Opener>
          )}
          {redriven && <Redriven {...redriven} />}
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
              { title: "Value", cell: ([, it]) => <HeaderValue {...it} /> },
            ]}
          />
        </>
      )}
    </Shown>
  );
}
