//! What `qute exporter` exports.

declare! {
    "Exporter: consumer lag" {
        /// records that the group has not committed, in a queue without the done and delayed ones; a partition without a commit counts from its start. Absent while the partition's leader does not answer
        LAG_RECORDS: Sampled Gauge = "qute_consumer_group_lag_records" [group, topic, partition];
        /// age of the oldest record that counts as lag, by cluster time; 0 without lag
        LAG_SECONDS: Sampled Gauge = "qute_consumer_group_lag_seconds" [group, topic, partition];
        /// the next offset that the group reads; in a queue, its first unfinished record
        COMMITTED_OFFSET: Sampled Gauge = "qute_consumer_group_committed_offset" [group, topic, partition];
        /// members of the group
        MEMBERS: Sampled Gauge = "qute_consumer_group_members" [group];
        /// records that a queue has lent and that are not done; at 100,000 it lends no new ones
        QUEUE_UNFINISHED: Sampled Gauge = "qute_consumer_group_unfinished_records" [group];
        /// records that the workers of a queue have
        QUEUE_HELD: Sampled Gauge = "qute_consumer_group_held_records" [group];
        /// records of a queue that wait for their time or their next attempt; they are no lag
        QUEUE_DELAYED: Sampled Gauge = "qute_consumer_group_delayed_records" [group];
        /// unfinished records of a queue with which a worker has crashed
        QUEUE_SUSPECTS: Sampled Gauge = "qute_consumer_group_suspect_records" [group];
        /// 1 if the last round has measured all groups and partitions; otherwise the exporter's log says why not
        COMPLETE: Sampled Gauge = "qute_exporter_complete";
        /// how long the last round took
        ROUND_SECONDS: Sampled Gauge = "qute_exporter_round_seconds";
    }
}
