"""Whole programs of Kafka's ecosystem. `install` builds them, and `run` runs these tests."""
