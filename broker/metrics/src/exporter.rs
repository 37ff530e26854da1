//! What `qute exporter` exports.

declare! {
    "Exporter: consumer lag" {
        /// records that the group has not committed, in a queue without the done and delayed ones; a partition without a commit counts from its start. Absent while the partition's leader does not answer
        LAG_RECORDS: Sampled Gauge = "qute_consumer_group_lag_records" [group, topic, partition];
        /// age of the oldest record that counts as lag, by cluster time; in a queue, a delayed job counts from its due time. 0 without lag
        LAG_SECONDS: Sampled Gauge = "qute_consumer_group_lag_seconds" [group, topic, partition];
        /// the next offset that the group reads; in a queue, its first unfinished record
        COMMITTED_OFFSET: Sampled Gauge = "qute_consumer_group_committed_offset" [group, topic, partition];
        /// members of the group
        MEMBERS: Sampled Gauge = "qute_consumer_group_members" [group];
        /// records that a queue has lent and that are not done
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
    "Exporter: queues" {
        /// unfinished jobs that are `ready`, `running`, `scheduled`, `retrying` or `parked`. A delayed job is `ready` until a worker has seen it. This metric and the next seven need feature level 4
        QUEUE_JOBS: Sampled Gauge = "qute_queue_jobs" [group, state];
        /// how long the oldest job has been due (`ready`), with its worker (`running`), failing (`retrying`) or `parked`; 0 without one
        QUEUE_OLDEST: Sampled Gauge = "qute_queue_oldest_job_seconds" [group, state];
        /// running or retrying jobs whose last attempt has failed or crashed
        QUEUE_FAILING: Sampled Gauge = "qute_queue_failing_jobs" [group];
        /// time since the first failure of the oldest failing job; 0 without one
        QUEUE_FAILING_SECONDS: Sampled Gauge = "qute_queue_failing_seconds" [group];
        /// attempts that have failed
        QUEUE_FAILED_ATTEMPTS: Sampled Counter = "qute_queue_failed_attempts_total" [group];
        /// jobs that were acknowledged or became dead letters
        QUEUE_FINISHED: Sampled Counter = "qute_queue_finished_jobs_total" [group];
        /// unfinished jobs whose records retention or a trim has deleted
        QUEUE_DROPPED: Sampled Counter = "qute_queue_dropped_jobs_total" [group];
        /// jobs that an operator has cancelled
        QUEUE_CANCELLED: Sampled Counter = "qute_queue_cancelled_jobs_total" [group];
        /// 1 if the queue lends no new jobs, because too many are unfinished
        QUEUE_FULL: Sampled Gauge = "qute_queue_full" [group];
        /// 1 if an operator has paused the queue
        QUEUE_PAUSED: Sampled Gauge = "qute_queue_paused" [group];
        /// 1 if jobs wait, and the queue has no worker or finishes none; 0 during a pause
        QUEUE_STALLED: Sampled Gauge = "qute_queue_stalled" [group];
        /// 1 if the topic's `retention_ms` or `retention_bytes` can delete unfinished jobs of the queue
        QUEUE_RETENTION_RISK: Sampled Gauge = "qute_queue_retention_risk" [group, topic, setting];
        /// records older than `retention_ms` that are kept for a group of `retention_groups`, or for `qute-compact`
        RETENTION_HELD: Sampled Gauge = "qute_retention_held_records" [group, topic];
        /// 1 if a group that retention waits for does not exist, so that nothing is deleted by age
        RETENTION_GROUP_MISSING: Sampled Gauge = "qute_retention_group_missing" [group, topic];
        /// records of a dead-letter topic that are not redriven
        DEAD_LETTERS: Sampled Gauge = "qute_dead_letters_waiting" [topic];
    }
}
