# The alerts of queues with their real waiting times, for `promtool test rules`.
rule_files: [../../deploy/alerts.yml]
tests:
  - name: failing jobs alert although the lag keeps falling to 0
    interval: 1m
    input_series:
      - { series: 'qute_queue_failing_seconds{group="q"}', values: 0+60x20 }
      - { series: 'qute_queue_paused{group="q"}', values: 0x20 }
      - { series: 'qute_consumer_group_lag_seconds{group="q"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuteQueueFailing"}', value: 1 }
  - name: a pause hides failing jobs, and alerts after an hour
    interval: 1m
    input_series:
      - { series: 'qute_queue_failing_seconds{group="q"}', values: 0+60x70 }
      - { series: 'qute_queue_paused{group="q"}', values: 1x70 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="QuteQueuePaused"}', value: 1 }
  - name: full and stalled
    interval: 1m
    input_series:
      - { series: 'qute_queue_full{group="q"}', values: 0x4 1x20 }
      - { series: 'qute_queue_stalled{group="q"}', values: 0x4 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="QuteQueueFull"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuteQueueFull"}', value: 1 }
          - { labels: '{alertname="QuteQueueStalled"}', value: 1 }
  - name: dropped jobs alert for an hour, and parked ones until they are gone
    interval: 1m
    input_series:
      - { series: 'qute_queue_dropped_jobs_total{group="q"}', values: 3x9 4x80 }
      - { series: 'qute_queue_jobs{group="q",state="parked"}', values: 0x9 1x80 }
      - { series: 'qute_queue_jobs{group="q",state="ready"}', values: 9x90 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuteQueueJobsDropped"}', value: 1 }
          - { labels: '{alertname="QuteQueueJobsParked"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="QuteQueueJobsParked"}', value: 1 }
  - name: dead letters are no stopped or lagging group
    interval: 1m
    input_series:
      - { series: 'qute_dead_letters_waiting{topic="dead"}', values: 21x20 }
      - { series: 'qute_consumer_group_lag_records{group="qute-redrive"}', values: 21x20 }
      - { series: 'qute_consumer_group_lag_seconds{group="qute-redrive"}', values: 900x20 }
      - { series: 'qute_consumer_group_members{group="qute-redrive"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuteDeadLettersWaiting"}', value: 1 }
  - name: retention
    interval: 1m
    input_series:
      - { series: 'qute_queue_retention_risk{group="q",topic="t",setting="retention_ms"}', values: 1x70 }
      - { series: 'qute_queue_retention_risk{group="q",topic="t",setting="retention_bytes"}', values: 0x70 }
      - { series: 'qute_retention_held_records{group="g",topic="t"}', values: 5x70 }
      - { series: 'qute_retention_group_missing{group="g",topic="t"}', values: 1x70 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="QuteQueueRetentionRisk"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="QuteQueueRetentionRisk"}', value: 1 }
          - { labels: '{alertname="QuteRetentionGroupMissing"}', value: 1 }
          - { labels: '{alertname="QuteRetentionHeld"}', value: 1 }
