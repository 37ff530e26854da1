"""The sequences of requests. They state no expectations: the recording of Kafka does."""
