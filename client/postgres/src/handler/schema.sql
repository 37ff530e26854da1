-- The records that have had their effect in handlers of Qute. Programs only read this table, or delete all rows of a group.
CREATE TABLE IF NOT EXISTS qute_handled (
    group_name text COLLATE "C" NOT NULL,
    topic text COLLATE "C" NOT NULL,
    partition bigint NOT NULL,
    kind text COLLATE "C" NOT NULL, -- record, range, lost or missing
    first_offset bigint NOT NULL,
    last_offset bigint NOT NULL,
    broker_time_ms bigint NOT NULL, -- of the last record
    checksum bigint NOT NULL, -- of its batch
    landmarks bytea NOT NULL DEFAULT '',
    cluster bytea NOT NULL,
    repeats integer NOT NULL DEFAULT 0,
    changed_at timestamptz NOT NULL DEFAULT now(),
    closed_below bigint NOT NULL DEFAULT 0, -- below this offset, a range can have records without an effect
    is_obsolete boolean NOT NULL DEFAULT false,
    reviewed_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (group_name, topic, partition, kind, last_offset, broker_time_ms, checksum, first_offset)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);

COMMENT ON TABLE qute_handled IS 'Handlers of Qute, layout 1';
