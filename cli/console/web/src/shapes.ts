// The JSON of the server. Most of it is what the command line prints (docs/CLI.md).

export interface Failure {
  kind: "denied" | "not_found" | "other" | "disconnected" | "token";
  message: string;
  hint?: string | null;
}

export interface BrokerRow {
  id: string;
  name: string;
  state: string;
  leads: number;
  replicas: number;
  controller: boolean;
  address: string;
  rack: string;
}

export interface TopicRow {
  name: string;
  partitions: number;
  leaderless: number;
  records: number | null;
  lag: number | null;
  in_per_s: number | null;
  out_per_s: number | null;
}

export interface GroupRow {
  name: string;
  state: string;
  is_queue: boolean;
  members: number;
  topics: string[];
  lag: number | null;
  lag_ms?: number;
  out_per_s: number | null;
}

export interface Overview {
  target: string;
  principal: string | null;
  read_only: boolean;
  in_per_s: number | null;
  out_per_s: number | null;
  brokers: BrokerRow[];
  topics: TopicRow[];
  groups: GroupRow[];
  trouble: string[];
}

export interface Check {
  check: string;
  subject: string;
  status: "ok" | "warn" | "fail";
  message: string;
  advice: string | null;
}

export interface Disk {
  total_bytes: number;
  available_bytes: number;
}

export interface Unsettled {
  partition: string;
  led: boolean;
  behind: string[];
  copies: { broker: string; copied_bytes: number; total_bytes: number }[];
}

export interface Cluster {
  checks: Check[];
  disks: Record<string, Disk>;
  unsettled: Unsettled[];
}

export interface Partition {
  partition: number;
  leader: string | null;
  log_start_offset: number | null;
  high_watermark: number | null;
  replicas: {
    broker: string;
    name: string;
    address: string;
    state: string | null;
    role: string;
    in_step: boolean | null;
  }[];
}

export interface Topic {
  partitions: Partition[];
  settings: { name: string; value: string; source: string }[];
}

export interface Group {
  state: string;
  members: { id: string; instance: string | null; client: string; claims: string[]; held?: number }[];
  partitions: {
    topic: string | null;
    topic_id: string;
    partition: number;
    committed: number | null;
    high_watermark: number | null;
    lag: number | null;
    lag_ms?: number;
    member: string | null;
  }[];
  queue?: { unfinished: number; held: number; delayed: number; suspects: number };
}

export type Bytes = string | { base64: string } | null;

/** In lists, keys and values are cut short and there are no headers. */
export interface StoredRecord {
  topic: string;
  partition: number;
  offset: number;
  timestamp_ms: number;
  broker_time_ms: number;
  key: Bytes;
  value: Bytes;
  value_bytes: number | null;
  headers: { name: string; value: Bytes }[];
  dead_letter: { topic: string; partition: number; offset: number; error: string; attempts: number } | null;
}

/** Partitions, each with an offset. */
export type Positions = [number, number][];

export interface Scan {
  records: StoredRecord[];
  scanned: number;
  total: number;
  /** Where the next page begins; only in the last message. */
  next: Positions | null;
  waiting: string | null;
}

export interface Tail {
  records: StoredRecord[];
  skipped: number;
  /** What came before does not lead up to these records. */
  is_first: boolean;
  waiting: string | null;
}

export interface Plan {
  moves: {
    topic: string | null;
    topic_id: string;
    partition: number;
    from: number | null;
    to: number | null;
    clamped: boolean;
    member: string | null;
  }[];
}

export interface DeadLetters {
  skipped: number;
  causes: { topic: string; error: string; records: number }[];
}

export interface Search {
  in: "key" | "text";
  text: string;
}

/** Each view with its parameters and its messages. */
export interface Views {
  overview: [object, Overview];
  cluster: [object, Cluster];
  topic: [{ topic: string }, Topic];
  group: [{ group: string }, Group];
  tail: [{ topic: string; partition: number | null }, Tail];
  scan: [
    { topic: string; partition: number | null; from: string; next: Positions | null; search: Search | null },
    Scan,
  ];
  record: [{ topic: string; partition: number; offset: number }, StoredRecord];
  reset_plan: [{ group: string; to: string; topic: string | null }, Plan];
  dead_letters: [{ topic: string }, DeadLetters];
}

/** Each change with its parameters and its answer. */
export interface Changes {
  produce: [{ topic: string; record: object }, { partition: number; offset: number | null }];
  reset: [{ group: string; moves: Plan["moves"]; force: boolean; confirm: string }, null];
  redrive: [{ topic: string; to: string | null }, DeadLetters];
  delete_topic: [{ topic: string; confirm: string }, null];
  delete_group: [{ group: string; confirm: string }, null];
}
