# The alert of unknown lag with its real waiting time, for `promtool test rules`.
rule_files: [../../deploy/alerts.yml]
tests:
  - name: the alert goes on when the series disappears, and standbys alert only while nobody exports
    interval: 1m
    input_series:
      - { series: 'up{cluster="lost", job="qute-agent", instance="owner"}', values: 1x40 }
      - { series: 'up{cluster="lost", job="qute-agent", instance="standby"}', values: 1x40 }
      - { series: 'qute_exporter_complete{cluster="lost", job="qute-agent", instance="owner"}', values: 0x15 stale _x18 1x5 }
      - { series: 'up{cluster="sound", job="qute-agent", instance="owner"}', values: 1x40 }
      - { series: 'up{cluster="sound", job="qute-agent", instance="standby"}', values: 1x40 }
      - { series: 'qute_exporter_complete{cluster="sound", job="qute-agent", instance="owner"}', values: 1x40 }
      - { series: 'up{cluster="exporter", job="qute-agent", instance="without-lag"}', values: 1x40 }
      - { series: 'qute_exporter_complete{cluster="exporter", job="qute-exporter", instance="exporter"}', values: 1x40 }
    promql_expr_test:
      - expr: count by (cluster, instance) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - { labels: '{cluster="lost", instance="owner"}', value: 1 }
      - expr: count by (cluster, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{cluster="lost", instance="owner"}', value: 1 }
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="QuteLagUnknown", cluster="lost"}', value: 2 }
      - expr: ALERTS
        eval_time: 38m
        exp_samples: []
