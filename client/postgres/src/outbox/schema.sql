-- The outbox of Qute, layout 1. Programs insert into qute_outbox, and set no columns but those from topic to timestamp_ms.
CREATE TABLE IF NOT EXISTS qute_outbox (
    id bigint GENERATED ALWAYS AS IDENTITY,
    topic text NOT NULL,
    key bytea,
    value bytea,
    headers bytea[], -- name, value, name, value, and so on
    partition integer,
    timestamp_ms bigint DEFAULT floor(extract(epoch FROM clock_timestamp()) * 1000),
    inserted_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    lane bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (lane, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);

-- The rows that Qute has refused.
CREATE TABLE IF NOT EXISTS qute_outbox_refused (
    id bigint NOT NULL,
    topic text NOT NULL,
    key bytea,
    value bytea,
    headers bytea[],
    partition integer,
    timestamp_ms bigint,
    cause text NOT NULL,
    refused_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (id, refused_at)
);

-- The other tables belong to the relay. Their keys change with each write, so that no lookup passes dead rows.
CREATE TABLE IF NOT EXISTS qute_outbox_lanes (
    version bigint PRIMARY KEY,
    id bigint NOT NULL,
    topic text NOT NULL,
    topic_id text,
    partitions bigint,
    partitioner text,
    partition bigint,
    writer bigint NOT NULL,
    mark bigint NOT NULL,
    batch_mark bigint,
    batch bigint[]
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);

CREATE TABLE IF NOT EXISTS qute_outbox_relay (
    token bigint PRIMARY KEY DEFAULT 0,
    layout integer NOT NULL DEFAULT 1,
    outbox_id bigint NOT NULL DEFAULT floor(random() * 9e15),
    history text, -- the server's system identifier and timeline
    holder bigint NOT NULL DEFAULT 0,
    lease_from timestamptz NOT NULL DEFAULT '-infinity',
    lease_until timestamptz NOT NULL DEFAULT '-infinity'
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);

INSERT INTO qute_outbox_relay (token) SELECT 0 WHERE NOT EXISTS (SELECT FROM qute_outbox_relay);
