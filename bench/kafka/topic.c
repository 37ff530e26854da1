// Creates a topic with three replicas, or deletes one. Kafka's own tool would start a JVM between two measurements.
//
//   topic BOOTSTRAP create NAME PARTITIONS [SETTING=VALUE..]
//   topic BOOTSTRAP delete NAME

#include <librdkafka/rdkafka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { REPLICAS = 3, DEADLINE_MS = 120000 };

static char cause[512];

static void fail(const char *message) {
  fprintf(stderr, "error: %s\n", message);
  exit(1);
}

static rd_kafka_NewTopic_t *new_topic(const char *name, int partitions, char **settings) {
  rd_kafka_NewTopic_t *topic = rd_kafka_NewTopic_new(name, partitions, REPLICAS, cause, sizeof cause);
  if (!topic) fail(cause);
  for (; *settings; settings++) {
    char setting[128], value[512];
    if (sscanf(*settings, "%127[^=]=%511s", setting, value) != 2) fail("a setting is NAME=VALUE");
    rd_kafka_NewTopic_set_config(topic, setting, value);
  }
  return topic;
}

int main(int count, char **arguments) {
  int creates = count >= 5 && !strcmp(arguments[2], "create");
  int deletes = count == 4 && !strcmp(arguments[2], "delete");
  if (!creates && !deletes) fail("usage: topic BOOTSTRAP create NAME PARTITIONS [SETTING=VALUE..] | delete NAME");

  rd_kafka_conf_t *config = rd_kafka_conf_new();
  if (rd_kafka_conf_set(config, "bootstrap.servers", arguments[1], cause, sizeof cause)) fail(cause);
  rd_kafka_t *client = rd_kafka_new(RD_KAFKA_PRODUCER, config, cause, sizeof cause);
  if (!client) fail(cause);
  rd_kafka_queue_t *queue = rd_kafka_queue_new(client);
  if (creates) {
    rd_kafka_NewTopic_t *topic = new_topic(arguments[3], atoi(arguments[4]), arguments + 5);
    rd_kafka_CreateTopics(client, &topic, 1, NULL, queue);
  } else {
    rd_kafka_DeleteTopic_t *topic = rd_kafka_DeleteTopic_new(arguments[3]);
    rd_kafka_DeleteTopics(client, &topic, 1, NULL, queue);
  }

  rd_kafka_event_t *event = rd_kafka_queue_poll(queue, DEADLINE_MS);
  if (!event) fail("no answer came in time");
  if (rd_kafka_event_error(event)) fail(rd_kafka_event_error_string(event));
  size_t result_count;
  const rd_kafka_topic_result_t **results =
      creates ? rd_kafka_CreateTopics_result_topics(rd_kafka_event_CreateTopics_result(event), &result_count)
              : rd_kafka_DeleteTopics_result_topics(rd_kafka_event_DeleteTopics_result(event), &result_count);
  if (rd_kafka_topic_result_error(*results)) fail(rd_kafka_topic_result_error_string(*results));
}
