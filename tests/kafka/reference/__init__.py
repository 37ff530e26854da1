"""Compares the gateway's answers with those of Apache Kafka. README.md has the map."""
