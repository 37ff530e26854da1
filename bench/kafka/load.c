// The loads of `qute bench` with librdkafka. It prints the same JSON fields.
//
//   load [-c IN_FLIGHT] [-d SECONDS] produce|consume|end-to-end TOPIC RECORDS WARMUP RATE KEYS PROPERTY=VALUE..
//
// RATE 0 is as fast as possible, and KEYS 0 is without keys. Reading needs a topic of six partitions, and `end-to-end`
// an empty one. With -d, `produce` ends so long after its warm-up, even if it has written fewer than RECORDS.
// At a rate, latency counts from when a record was due, and otherwise from the call.

#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { PARTITIONS = 6, VALUE_BYTES = 1024, NOISE_VALUES = 4096, DEADLINE_MS = 30000 };

static const char *topic_name;
static char **properties;
static _Atomic long records;
static long warmup, rate, keys, consumed, in_flight_max = 4096;
static double duration_s, began_s, *acknowledged_s, *read_s;
static sem_t room;

struct value {
  long number;
  double due_s;
  char noise[VALUE_BYTES - sizeof(long) - sizeof(double)];
};

static void fail(const char *cause) {
  fprintf(stderr, "error: %s\n", cause);
  exit(1);
}

static void check(rd_kafka_resp_err_t error) {
  if (error) fail(rd_kafka_err2str(error));
}

static double now_s(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec + now.tv_nsec / 1e9;
}

static void sleep_until(double due_s) {
  struct timespec due = {(time_t)due_s, (long)((due_s - (time_t)due_s) * 1e9)};
  clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &due, NULL);
}

static void note_latency(double *latencies_s, const rd_kafka_message_t *message) {
  struct value value;
  memcpy(&value, message->payload, sizeof value - sizeof value.noise);
  if (value.number >= warmup + records) fail("the topic has records of another run");
  if (value.number >= warmup) latencies_s[value.number - warmup] = now_s() - value.due_s;
}

static void on_delivery(rd_kafka_t *client, const rd_kafka_message_t *message, void *unused) {
  (void)client, (void)unused;
  check(message->err);
  note_latency(acknowledged_s, message);
  sem_post(&room);
}

static rd_kafka_t *open_client(rd_kafka_type_t type, rd_kafka_topic_t **topic) {
  char cause[512], name[128], value[512];
  rd_kafka_conf_t *config = rd_kafka_conf_new();
  for (char **property = properties; *property; property++) {
    if (sscanf(*property, "%127[^=]=%511s", name, value) != 2) fail("a property is NAME=VALUE");
    if (rd_kafka_conf_set(config, name, value, cause, sizeof cause)) fail(cause);
  }
  if (type == RD_KAFKA_PRODUCER) rd_kafka_conf_set_dr_msg_cb(config, on_delivery);
  rd_kafka_t *client = rd_kafka_new(type, config, cause, sizeof cause);
  if (!client) fail(cause);
  *topic = rd_kafka_topic_new(client, topic_name, NULL);
  const struct rd_kafka_metadata *metadata;
  check(rd_kafka_metadata(client, 0, *topic, &metadata, DEADLINE_MS));
  rd_kafka_metadata_destroy(metadata);
  return client;
}

static void *await_deliveries(void *client) {
  while (rd_kafka_poll(client, DEADLINE_MS)) continue;
  fail("no record was acknowledged in time");
  return NULL;
}

static void await_all(void) {
  for (long slot = 0; slot < in_flight_max; slot++) sem_wait(&room);
  for (long slot = 0; slot < in_flight_max; slot++) sem_post(&room);
}

static void produce(void) {
  static struct value values[NOISE_VALUES];
  for (size_t at = 0; at < sizeof values; at++) ((char *)values)[at] = (char)random();
  rd_kafka_topic_t *topic;
  pthread_t deliveries;
  sem_init(&room, 0, in_flight_max);
  if (pthread_create(&deliveries, NULL, await_deliveries, open_client(RD_KAFKA_PRODUCER, &topic))) fail("no thread");
  double first_s = now_s();
  for (long number = 0; number < warmup + records; number++) {
    struct value *value = &values[number % NOISE_VALUES];
    sem_wait(&room);
    value->number = number;
    value->due_s = rate ? first_s + (double)number / rate : now_s();
    if (number == warmup) began_s = value->due_s;
    if (number > warmup && duration_s && value->due_s >= began_s + duration_s) {
      records = number - warmup;
      sem_post(&room);
      break;
    }
    if (rate) sleep_until(value->due_s);
    long key = keys ? number % keys : 0;
    if (rd_kafka_produce(topic, RD_KAFKA_PARTITION_UA, RD_KAFKA_MSG_F_COPY, value, sizeof *value, keys ? &key : NULL,
                         keys ? sizeof key : 0, NULL))
      check(rd_kafka_last_error());
    // An idempotent producer can take a second to get its id. The records that fall due meanwhile would outlast the warm-up.
    if (!number && warmup) {
      await_all();
      first_s = now_s();
    }
  }
  await_all();
}

// Notes the latencies, unless there is no place for them.
static void on_record(rd_kafka_message_t *message, void *latencies_s) {
  check(message->err);
  if (message->len != VALUE_BYTES) fail("a value has another size");
  if (latencies_s) note_latency(latencies_s, message);
  consumed++;
}

static void *consume(void *latencies_s) {
  rd_kafka_topic_t *topic;
  rd_kafka_queue_t *queue = rd_kafka_queue_new(open_client(RD_KAFKA_CONSUMER, &topic));
  if (!latencies_s) began_s = now_s();
  for (int partition = 0; partition < PARTITIONS; partition++)
    if (rd_kafka_consume_start_queue(topic, partition, 0, queue)) check(rd_kafka_last_error());
  while (consumed < warmup + records)
    if (rd_kafka_consume_callback_queue(queue, DEADLINE_MS, on_record, latencies_s) < 1) fail("no record came in time");
  return NULL;
}

static int compare(const void *left, const void *right) {
  double difference = *(const double *)left - *(const double *)right;
  return (difference > 0) - (difference < 0);
}

static void print_latencies(const char *name, double *latencies_s) {
  qsort(latencies_s, records, sizeof *latencies_s, compare);
  printf(", \"%s\": {\"p50\": %.3f, \"p99\": %.3f}", name, latencies_s[records / 2] * 1e3,
         latencies_s[records * 99 / 100] * 1e3);
}

int main(int count, char **arguments) {
  const char *usage = "usage: load [-c N] [-d SECONDS] produce|consume|end-to-end TOPIC RECORDS WARMUP RATE KEYS PROPERTY=VALUE..";
  for (int option; (option = getopt(count, arguments, "c:d:")) != -1;) {
    if (option == 'c') in_flight_max = atol(optarg);
    else if (option == 'd') duration_s = atof(optarg);
    else fail(usage);
  }
  count -= optind - 1, arguments += optind - 1;
  if (count < 8 || in_flight_max < 1) fail(usage);
  int writes = strcmp(arguments[1], "consume"), reads = strcmp(arguments[1], "produce");
  if (reads && duration_s) fail("only `produce` takes a duration");
  topic_name = arguments[2];
  records = atol(arguments[3]);
  warmup = atol(arguments[4]), rate = atol(arguments[5]), keys = atol(arguments[6]);
  properties = arguments + 7;
  acknowledged_s = calloc(records, sizeof(double)), read_s = calloc(records, sizeof(double));
  if (records < 1 || !acknowledged_s || !read_s) fail("the number of records is out of range");

  pthread_t reader;
  if (reads && pthread_create(&reader, NULL, consume, writes ? read_s : NULL)) fail("no thread");
  if (writes) produce();
  if (reads) pthread_join(reader, NULL);
  printf("{\"records\": %ld, \"records_per_s\": %.1f", records, records / (now_s() - began_s));
  if (!reads) print_latencies("latency_ms", acknowledged_s);
  if (writes && reads) {
    print_latencies("acknowledged_ms", acknowledged_s);
    print_latencies("latency_ms", read_s);
  }
  puts("}");
}
