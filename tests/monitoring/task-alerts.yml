# The alerts of tasks, and what agents must not raise, for `promtool test rules`.
rule_files: [../../deploy/alerts.yml]
tests:
  - name: a late task alerts with its loss, also across a change of its coordinator
    interval: 1m
    input_series:
      - { series: 'qute_task_late{instance="b0", kind="archive", task="archive/a"}', values: 0x2 1x1 stale }
      - { series: 'qute_task_behind_seconds{instance="b0", kind="archive", task="archive/a"}', values: 0+60x4 stale }
      - { series: 'qute_task_late{instance="b1", kind="archive", task="archive/a"}', values: _x5 1x5 }
      - { series: 'qute_task_behind_seconds{instance="b1", kind="archive", task="archive/a"}', values: _x5 300+60x5 }
    alert_rule_test:
      - { alertname: QuteTaskLate, eval_time: 2m }
      - alertname: QuteTaskLate
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, kind: archive, task: archive/a }
            exp_annotations:
              summary: Task archive/a has missed three rounds. A restore would lose about 5m 0s. `qute task describe` has its last error.
              runbook_url: docs/MONITORING.md#qutetasklate

  - name: late tables are one alert, and each failing topic or table has its own
    interval: 1m
    input_series:
      - { series: 'qute_tasks_late{cluster="dead", kind="compact"}', values: 2x20 }
      - { series: 'qute_task_late{cluster="dead", kind="compact", task="compact/a"}', values: 1x20 }
      - { series: 'qute_task_late{cluster="dead", kind="compact", task="compact/b"}', values: 1x20 }
      - { series: 'qute_task_behind_seconds{cluster="dead", kind="compact", task="compact/b"}', values: 900x20 }
      - { series: 'qute_tasks_late{cluster="bad", kind="compact"}', values: 1x20 }
      - { series: 'qute_task_late{cluster="bad", kind="compact", task="compact/c"}', values: 1x20 }
      - { series: 'qute_task_failing{cluster="bad", kind="compact", task="compact/c"}', values: 1x20 }
      - { series: 'qute_task_behind_seconds{cluster="bad", kind="compact", task="compact/c"}', values: 900x20 }
      - { series: 'qute_task_topic_behind_seconds{cluster="bad", kind="mirror", task="mirror/m", topic="d"}', values: 900x20 }
    promql_expr_test:
      - expr: count by (alertname, cluster, topic) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuteCompactionLate", cluster="dead"}', value: 1 }
          - { labels: '{alertname="QuteTaskTopicFailing", cluster="bad", topic="c"}', value: 1 }
          - { labels: '{alertname="QuteTaskTopicFailing", cluster="bad", topic="d"}', value: 1 }

  - name: the groups of agents raise nothing between rounds, but a topic that the rounds leave out does
    interval: 1m
    input_series:
      - { series: 'qute_consumer_group_members{group="qute-agent"}', values: 2x90 }
      - { series: 'qute_task_interval_seconds{kind="archive", group="vault"}', values: 3600x90 }
      - { series: 'qute_consumer_group_members{group="vault"}', values: 0x90 }
      - { series: 'qute_consumer_group_lag_records{group="vault", topic="a"}', values: 9x90 }
      - { series: 'qute_consumer_group_lag_seconds{group="vault", topic="a"}', values: 0+60x59 0+60x30 }
      - { series: 'qute_retention_held_records{group="vault", topic="a"}', values: 5x90 }
      - { series: 'qute_consumer_group_lag_seconds{group="vault", topic="left-out"}', values: 86400+60x90 }
      - { series: 'qute_retention_held_records{group="vault", topic="left-out"}', values: 5x90 }
      - { series: 'qute_consumer_group_lag_records{group="qute-compact", topic="b"}', values: 9x90 }
      - { series: 'qute_consumer_group_committed_offset{group="qute-compact", topic="b"}', values: 0+9x90 }
      - { series: 'qute_retention_held_records{group="qute-compact", topic="b"}', values: 5x90 }
      - { series: 'qute_consumer_group_lag_records{group="qute-compact", topic="left-out"}', values: 9x90 }
      - { series: 'qute_consumer_group_committed_offset{group="qute-compact", topic="left-out"}', values: 9x90 }
      - { series: 'qute_retention_held_records{group="qute-compact", topic="left-out"}', values: 5x90 }
    promql_expr_test:
      - expr: count by (alertname, topic) (ALERTS{alertstate="firing"})
        eval_time: 85m
        exp_samples:
          - { labels: '{alertname="QuteRetentionHeld", topic="left-out"}', value: 2 }

  - name: two agents double neither alerts nor records
    interval: 1m
    input_series:
      - { series: 'qute_consumer_group_lag_records{instance="a", group="g", partition="0"}', values: 3x20 }
      - { series: 'qute_consumer_group_lag_records{instance="b", group="g", partition="0"}', values: 3x20 }
      - { series: 'qute_consumer_group_lag_records{instance="a", group="g", partition="1"}', values: 4x20 }
      - { series: 'qute_consumer_group_lag_records{instance="b", group="g", partition="1"}', values: 4x20 }
      - { series: 'qute_consumer_group_members{instance="a", group="g"}', values: 0x20 }
      - { series: 'qute_consumer_group_members{instance="b", group="g"}', values: 0x20 }
    alert_rule_test:
      - alertname: QuteGroupStopped
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, group: g }
            exp_annotations:
              summary: "Group g has no members. Records to read: 7."
              runbook_url: docs/MONITORING.md#qutegroupstopped
