# The alert of Kafka gateways with its real waiting time, for `promtool test rules`.
rule_files: [../../deploy/alerts.yml]
tests:
  - name: a dead gateway and one that is not ready alert; a restart does not
    interval: 1m
    input_series:
      - { series: 'up{job="qute-kafka", instance="dead"}', values: 1x4 0x5 }
      - { series: 'qute_kafka_ready{job="qute-kafka", instance="cut-off"}', values: 1x4 0x5 }
      - { series: 'qute_kafka_ready{job="qute-kafka", instance="restarted"}', values: 1x7 0 1 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="QuteKafkaGatewayDown", instance="dead"}', value: 1 }
          - { labels: '{alertname="QuteKafkaGatewayDown", instance="cut-off"}', value: 1 }
