// Starts the servers, puts a load on them, and prints its figures as JSON.
//
//   floor DIRECTORY WRITERS RATE WARMUP_SECONDS SECONDS
//
// Each writer has a connection. With RATE 0, each has one record in flight. Otherwise they share RATE records a second, and
// latency counts from when a record was due.

#include "floor.h"

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { SAMPLES_MAX = 1 << 24, DEADLINE_S = 30 };

struct writer {
  long sent, acknowledged;
  double due_s[IN_FLIGHT_MAX];
};

static struct links links;
static struct writer writers[WRITERS_MAX];
static char record[RECORD_BYTES];
static long sent, in_flight, sample_count;
static float latencies_s[SAMPLES_MAX];

static double read_clock_s(clockid_t clock) {
  struct timespec time;
  checked(clock_gettime(clock, &time));
  return time.tv_sec + time.tv_nsec / 1e9;
}

static double now_s(void) { return read_clock_s(CLOCK_MONOTONIC); }

static struct link connect_link(void) {
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  socklen_t size = sizeof address;
  int listener = checked(socket(AF_INET, SOCK_STREAM, 0)), on = 1;
  checked(bind(listener, (struct sockaddr *)&address, size));
  checked(listen(listener, 1));
  checked(getsockname(listener, (struct sockaddr *)&address, &size));
  struct link link = {.sender = checked(socket(AF_INET, SOCK_STREAM, 0))};
  checked(connect(link.sender, (struct sockaddr *)&address, size));
  link.receiver = checked(accept(listener, NULL, NULL));
  close(listener);
  checked(setsockopt(link.sender, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on));
  checked(setsockopt(link.receiver, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on));
  return link;
}

// Returns the clock of the server's CPU time. The server ends with this process.
static clockid_t start_server(int server, const char *directory) {
  int file = journal_create(directory);
  pid_t process = checked(fork());
  if (!process) {
    checked(prctl(PR_SET_PDEATHSIG, SIGKILL));
    serve(server, &links, file);
  }
  clockid_t clock;
  if (clock_getcpuclockid(process, &clock)) abort();
  return clock;
}

static void send_record(int writer, double due_s) {
  writers[writer].due_s[writers[writer].sent++ % IN_FLIGHT_MAX] = due_s;
  checked(write(links.writers[writer].sender, record, sizeof record));
  sent++;
  in_flight++;
}

static void read_acknowledgements(int writer) {
  char bytes[IN_FLIGHT_MAX];
  long count = checked(read(links.writers[writer].sender, bytes, sizeof bytes));
  double read_s = now_s();
  for (in_flight -= count; count--;) {
    double due_s = writers[writer].due_s[writers[writer].acknowledged++ % IN_FLIGHT_MAX];
    if (sample_count < SAMPLES_MAX) latencies_s[sample_count++] = read_s - due_s;
  }
}

// Sends the records that are due within `duration_s`, and waits for all of them. Returns how long that took.
static double run_load(int poll, double rate, double duration_s) {
  double start_s = now_s(), end_s = start_s + duration_s;
  long total = rate * duration_s;
  sent = sample_count = 0;
  for (int writer = 0; !rate && writer < links.writer_count; writer++) send_record(writer, start_s);
  while (in_flight || sent < total) {
    double wait_s = DEADLINE_S;
    while (sent < total && in_flight < IN_FLIGHT_MAX) {
      double due_s = start_s + sent / rate, early_s = due_s - now_s();
      if (early_s > 0) {
        wait_s = early_s;
        break;
      }
      send_record(sent % links.writer_count, due_s);
    }
    struct epoll_event events[EVENTS_MAX];
    struct timespec timeout = {.tv_sec = wait_s, .tv_nsec = (wait_s - (long)wait_s) * 1e9};
    int count = epoll_pwait2(poll, events, EVENTS_MAX, &timeout, NULL);
    if (!count && wait_s == DEADLINE_S) {
      fputs("floor: no record was acknowledged in time\n", stderr);
      exit(1);
    }
    for (int event = 0; event < count; event++) {
      int writer = events[event].data.u32;
      read_acknowledgements(writer);
      if (!rate && now_s() < end_s) send_record(writer, now_s());
    }
  }
  return now_s() - start_s;
}

static double sum_s(const clockid_t clocks[SERVERS]) {
  double sum = 0;
  for (int server = 0; server < SERVERS; server++) sum += read_clock_s(clocks[server]);
  return sum;
}

static int compare(const void *left, const void *right) {
  float difference = *(const float *)left - *(const float *)right;
  return (difference > 0) - (difference < 0);
}

int main(int count, char **arguments) {
  if (count != 6 || atoi(arguments[2]) < 1 || atoi(arguments[2]) > WRITERS_MAX) {
    fputs("usage: floor DIRECTORY WRITERS RATE WARMUP_SECONDS SECONDS\n", stderr);
    return 2;
  }
  links.writer_count = atoi(arguments[2]);
  double rate = atof(arguments[3]), warmup_s = atof(arguments[4]), duration_s = atof(arguments[5]);
  for (size_t at = 0; at < sizeof record; at++) record[at] = (char)random();

  int poll = checked(epoll_create1(0));
  for (int writer = 0; writer < links.writer_count; writer++) {
    links.writers[writer] = connect_link();
    watch(poll, links.writers[writer].sender, writer);
  }
  for (int leader = 0; leader < SERVERS; leader++)
    for (int follower = 0; follower < SERVERS; follower++)
      if (leader != follower) links.peers[leader][follower] = connect_link();
  clockid_t clocks[SERVERS];
  for (int server = 0; server < SERVERS; server++) clocks[server] = start_server(server, arguments[1]);

  run_load(poll, rate, warmup_s);
  double cpu_before_s = sum_s(clocks);
  double seconds = run_load(poll, rate, duration_s);
  double cpu_s = sum_s(clocks) - cpu_before_s;
  qsort(latencies_s, sample_count, sizeof *latencies_s, compare);
  printf("{\"records\": %ld, \"records_per_s\": %.1f, \"cpu_s\": %.4f, ", sent, sent / seconds, cpu_s);
  printf("\"latency_ms\": {\"p50\": %.3f, \"p99\": %.3f}}\n", latencies_s[sample_count / 2] * 1e3,
         latencies_s[sample_count * 99 / 100] * 1e3);
}
