# The summaries that have a count, for `promtool test rules`.
rule_files: [../../deploy/alerts.yml]
tests:
  - name: a count of one reads as well as any other
    interval: 1m
    input_series:
      - { series: 'qute_partitions_leaderless{topic="t"}', values: 1x10 }
      - { series: 'qute_replicas_impaired{instance="b0", condition="slow"}', values: 1x10 }
    alert_rule_test:
      - alertname: QutePartitionsLeaderless
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, topic: t }
            exp_annotations:
              summary: "Partitions of t that take no records: 1."
              runbook_url: docs/MONITORING.md#qutepartitionsleaderless
      - alertname: QuteReplicasImpaired
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: b0, condition: slow }
            exp_annotations:
              summary: "Replicas on b0 that are slow: 1."
              runbook_url: docs/MONITORING.md#qutereplicasimpaired
