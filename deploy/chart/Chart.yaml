apiVersion: v2
name: qute
description: Brokers, agents, Kafka and SQS gateways, and the console of Qute, a distributed message queue
type: application
version: 0.1.3
appVersion: 0.1.3
# Gateways take their ids from a label that Kubernetes sets from 1.28 on.
kubeVersion: ">=1.28.0-0"
