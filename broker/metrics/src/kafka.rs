//! What `qute kafka --http` exports.

declare! {
    "Kafka gateway" {
        /// 1 while `/readyz` answers 200
        READY: Sampled Gauge = "qute_kafka_ready";
        /// living gateways, as this one sees them
        GATEWAYS: Sampled Gauge = "qute_kafka_gateways";
        /// open connections of Kafka's clients
        CONNECTIONS: Sampled Gauge = "qute_kafka_connections";
        /// connections that the gateway has closed: `malformed`, `unsupported`, `limit`, `tls`, `login`, `idle`, `slow` or `failed`
        CLOSED: Sampled Counter = "qute_kafka_connections_closed_total" [reason];
        /// tokens for which it keeps a client
        TOKENS: Sampled Gauge = "qute_kafka_tokens";
        /// completed requests, by Kafka's name for them
        REQUESTS: Sampled Counter = "qute_kafka_requests_total" [request];
        /// the time that they took, including waits for records and for other members
        REQUEST_TIME: Sampled Counter = "qute_kafka_request_seconds_total" [request];
        /// bytes of requests
        RECEIVED: Sampled Counter = "qute_kafka_received_bytes_total";
        /// bytes of answers
        SENT: Sampled Counter = "qute_kafka_sent_bytes_total";
        /// records that the brokers have acknowledged
        PRODUCED: Sampled Counter = "qute_kafka_produced_records_total";
        /// batches that were answered with an error
        PRODUCE_ERRORS: Sampled Counter = "qute_kafka_produce_errors_total";
        /// records in the answers to fetches
        FETCHED: Sampled Counter = "qute_kafka_fetched_records_total";
        /// those of them whose conversion was made for another consumer
        SHARED: Sampled Counter = "qute_kafka_shared_records_total";
        /// partitions of fetches that were answered with an error
        FETCH_ERRORS: Sampled Counter = "qute_kafka_fetch_errors_total";
        /// groups that it coordinates
        GROUPS: Sampled Gauge = "qute_kafka_groups";
        /// their members
        MEMBERS: Sampled Gauge = "qute_kafka_group_members";
        /// their rebalances
        REBALANCES: Sampled Counter = "qute_kafka_rebalances_total";
        /// reserved bytes of the budgets `requests`, `decoded`, `produce`, `fetch_buffers`, `table_keys`, `fetch`, `conversions` and `groups`
        MEMORY: Sampled Gauge = "qute_kafka_memory_bytes" [budget];
        /// each budget's share of `--memory`
        MEMORY_LIMIT: Sampled Gauge = "qute_kafka_memory_limit_bytes" [budget];
    }
}
