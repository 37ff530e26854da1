// The records of a topic: its live tail, a page from a position, or a search. The link holds the question.

import { count, counted, position, size, time } from "../format";
import { useWatch } from "../hooks";
import { Preview } from "../parts/bytes";
import { Field } from "../parts/dialog";
import { Alert, Badge, Shown } from "../parts/states";
import { Table, type Column } from "../parts/table";
import { link, recordLink } from "../route";
import type { Positions, Scan, Search, StoredRecord, Tail, Views } from "../shapes";
import { useState, type VNode } from "../ui";

const TAIL_ROWS = 100;
const SEARCHES: Record<Search["in"], string> = { key: "whole key", text: "text anywhere", json: "JSON field" };

interface Place {
  topic: string;
  partition: number | null;
}

function RecordTable({ rows, empty }: { rows: StoredRecord[]; empty: string }): VNode {
  const place = (it: StoredRecord): string => `${it.partition} / ${it.offset}`;
  const error: Column<StoredRecord> = {
    title: "Error",
    class: "wide",
    cell: (it) => <bdi title={it.dead_letter?.error}>{it.dead_letter?.error}</bdi>,
  };
  return (
    <div class="records">
      <Table
        name="Records"
        rows={rows}
        id={place}
        empty={empty}
        columns={[
          { title: "Partition / offset", class: "tight", cell: (it) => <a href={recordLink(it)}>{place(it)}</a> },
          { title: "Stored", class: "tight", cell: (it) => <span class="faint">{time(it.broker_time_ms)}</span> },
          {
            title: "Key",
            class: "tight",
            cell: (it) => (
              <div class="key">
                <Preview bytes={it.key} />
              </div>
            ),
          },
          { title: "Value", class: "wide", cell: (it) => <Preview bytes={it.value} /> },
          ...(rows.some((it) => it.dead_letter) ? [error] : []),
          { title: "Size", class: "number", cell: (it) => size(it.value_bytes) },
        ]}
      />
    </div>
  );
}

function Waiting({ reason }: { reason?: string | null }): VNode | null {
  return reason ? <p class="note">Waiting: {reason}</p> : null;
}

function Offline({ partitions = [] }: { partitions?: number[] }): VNode | null {
  if (partitions.length === 0) return null;
  return (
    <p class="note">
      {partitions.length === 1
        ? `Partition ${partitions.join()} is offline, so its`
        : `Partitions ${partitions.join(", ")} are offline, so their`}{" "}
      records are not shown.
    </p>
  );
}

interface Seen {
  rows: StoredRecord[];
  skipped: number;
  /** Shown or not. */
  count: number;
}

const NOTHING: Seen = { rows: [], skipped: 0, count: 0 };

function LiveTail(place: Place): VNode {
  const [live, setLive] = useState(NOTHING);
  const [paused, setPaused] = useState<Seen>();
  const each = ({ records, skipped, is_first }: Tail): void =>
    setLive((last) => {
      const old = is_first ? NOTHING : last;
      const rows = [...records.toReversed(), ...old.rows].sort((a, b) => b.broker_time_ms - a.broker_time_ms);
      const count = last.count + skipped + (is_first ? 0 : records.length);
      return { rows: rows.slice(0, TAIL_ROWS), skipped: old.skipped + skipped, count };
    });
  const tail = useWatch("tail", place, { each });
  return (
    <Shown watched={tail}>
      {({ waiting, offline }) => (
        <>
          <div class="bar status">
            <Badge state={paused ? "paused" : waiting || tail.failure ? "waiting" : "live"} />
            <span class="grow faint">
              {paused ? `New since the pause: ${counted(live.count - paused.count, "record")}.` : "Newest first."}
              {!paused && live.skipped > 0 && ` Skipped ${counted(live.skipped, "record")} that came too fast to show.`}
            </span>
            <button onClick={() => setPaused(paused ? undefined : live)}>{paused ? "Resume" : "Pause"}</button>
          </div>
          <Offline partitions={offline} />
          <Waiting reason={waiting} />
          <RecordTable rows={(paused ?? live).rows} empty="No records yet. New ones appear here." />
        </>
      )}
    </Shown>
  );
}

/** Positions in a link, such as `0:150,1:0,2:`. */
function parsePositions(text: string): Positions {
  return Array.from(text.matchAll(/(\d+):(\d*)/g), ([, partition, offset]) => [
    Number(partition),
    offset ? Number(offset) : null,
  ]);
}

type Turn = (at: Positions, isBackwards: boolean) => void;

function ScanPage({ onTurn, ...scan }: Views["scan"][0] & { onTurn: Turn }): VNode {
  const [isCancelled, setCancelled] = useState(false);
  const [found, setFound] = useState<Scan>();
  const each = (more: Scan): void =>
    setFound((old) => {
      const records = [...(old?.records ?? []), ...more.records];
      records.sort((a, b) => a.broker_time_ms - b.broker_time_ms || a.partition - b.partition || a.offset - b.offset);
      return { ...more, records: scan.backwards ? records.slice(-more.limit) : records.slice(0, more.limit) };
    });
  const { failure, hasEnded } = useWatch("scan", isCancelled ? null : scan, { once: true, each });
  const { records = [], scanned = 0, total = 0, previous, next } = found ?? {};
  const isRunning = !isCancelled && !hasEnded && !failure;
  const progress = scan.search
    ? `Found ${counted(records.length, "record")} in ${count(scanned)} of ${count(total)}${scan.next ? " further ones" : ""}`
    : counted(records.length, "record");
  return (
    <>
      <Alert failure={failure} />
      {(found || !failure) && (
        <div class="bar status">
          {isRunning && <progress aria-label="Progress" value={scanned} max={total || 1} />}
          <span class="grow faint" role="status">
            {isCancelled ? `Cancelled. ${progress}` : found ? progress : "Loading…"}
          </span>
          {isRunning && <button onClick={() => setCancelled(true)}>Cancel</button>}
          {previous && !scan.search && <button onClick={() => onTurn(previous, true)}>Earlier records</button>}
          {next && <button onClick={() => onTurn(next, false)}>{scan.search ? "Search on" : "Later records"}</button>}
        </div>
      )}
      <Offline partitions={found?.offline} />
      <Waiting reason={isRunning ? found?.waiting : null} />
      {(records.length > 0 || (hasEnded && !failure)) && (
        <RecordTable
          rows={records}
          empty={
            scan.search
              ? "No record matches."
              : `There are no records ${scan.backwards ? "before that" : "from there on"}.`
          }
        />
      )}
    </>
  );
}

interface FormProps {
  topic: string;
  query: URLSearchParams;
  partitions: number;
  onRepeat: () => void;
}

function Question({ topic, query, partitions, onRepeat }: FormProps): VNode {
  const [form, setForm] = useState({ partition: "", from: "", in: "key", text: "", ...Object.fromEntries(query) });
  const submit = (event: Event): void => {
    event.preventDefault();
    const [, partition = form.partition, typed = form.from] = /^\s*(\d+) *\/ *([\d,]+)\s*$/.exec(form.from) ?? [];
    const from = position(typed) || (form.text ? "" : "start");
    const target = link(["topics", topic, "records"], {
      ...form,
      at: "",
      before: "",
      partition,
      from,
      in: form.text && form.in,
    });
    if (target === location.hash) onRepeat();
    else location.assign(target);
  };
  return (
    <form class="bar question" onSubmit={submit}>
      <label>
        <span>Partition</span>
        <select value={form.partition} onChange={(event) => setForm({ ...form, partition: event.currentTarget.value })}>
          <option value="">all</option>
          {Array.from({ length: partitions }, (_, it) => (
            <option value={`${it}`}>{it}</option>
          ))}
        </select>
      </label>
      <Field
        label="From offset or time"
        placeholder="1200, -10, @-1h, @2026-01-31"
        value={form.from}
        onInput={(from) => setForm({ ...form, from })}
      />
      <label>
        <span>Search by</span>
        <select value={form.in} onChange={(event) => setForm({ ...form, in: event.currentTarget.value })}>
          {Object.entries(SEARCHES).map(([kind, title]) => (
            <option value={kind}>{title}</option>
          ))}
        </select>
      </label>
      <Field
        label="Search for"
        placeholder={form.in === "json" ? "customer.id = 42" : undefined}
        value={form.text}
        onInput={(text) => setForm({ ...form, text })}
      />
      <button class="primary">Find</button>
      <a class="button" href={link(["topics", topic, "records"], { partition: form.partition })}>
        Live tail
      </a>
    </form>
  );
}

export function RecordsTab({ topic, query, partitions }: Omit<FormProps, "onRepeat">): VNode {
  const [repeats, setRepeats] = useState(0);
  const [partition, from, text] = [query.get("partition"), query.get("from"), query.get("text")];
  const [at, kind] = [query.get("before") ?? query.get("at"), query.get("in")];
  const onTurn: Turn = (positions, isBackwards) => {
    const cursor = { at: "", before: "", [isBackwards ? "before" : "at"]: positions.map((it) => it.join(":")).join() };
    location.assign(link(["topics", topic, "records"], { ...Object.fromEntries(query), ...cursor }));
  };
  const place = { topic, partition: partition ? Number(partition) : null };
  const search: Search | null = text ? { in: kind === "text" || kind === "json" ? kind : "key", text } : null;
  return (
    <div key={query.toString()}>
      <Question topic={topic} query={query} partitions={partitions} onRepeat={() => setRepeats(repeats + 1)} />
      {from || search ? (
        <ScanPage
          key={repeats}
          {...place}
          from={from ?? "start"}
          search={search}
          next={at ? parsePositions(at) : null}
          backwards={!search && query.has("before")}
          onTurn={onTurn}
        />
      ) : (
        <LiveTail {...place} />
      )}
    </div>
  );
}
