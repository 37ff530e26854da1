// A server's network thread. It works in rounds: it reads all that is ready, and then writes each connection once.

#include "floor.h"

#include <unistd.h>

// The tag of an event is its kind times WRITERS_MAX, plus the number of the writer or server.
enum kind { WRITER, LEADER, FOLLOWER, JOURNAL };

static int self;
static const struct links *links;
static char scratch[IN_FLIGHT_MAX * RECORD_BYTES];

// As a leader. All counts are of records since the start.
static long accepted, answered, synced_by[SERVERS];
static int writer_of[IN_FLIGHT_MAX], partial_bytes[WRITERS_MAX];
// What writers have sent in this round.
static char received[IN_FLIGHT_MAX * RECORD_BYTES];
static long received_bytes;

// As a follower: the records that each leader knows to be synced here.
static long reported[SERVERS];

static void read_writer(int writer) {
  long count = checked(read(links->writers[writer].receiver, received + received_bytes, sizeof received - received_bytes));
  received_bytes += count;
  for (partial_bytes[writer] += count; partial_bytes[writer] >= RECORD_BYTES; partial_bytes[writer] -= RECORD_BYTES)
    writer_of[accepted++ % IN_FLIGHT_MAX] = writer;
}

static long read_scratch(int descriptor) { return checked(read(descriptor, scratch, sizeof scratch)); }

static void replicate(void) {
  journal_append(self, received, received_bytes);
  for (int follower = 0; follower < SERVERS; follower++)
    if (follower != self) checked(write(links->peers[self][follower].sender, received, received_bytes));
  received_bytes = 0;
}

static void report_to_leaders(void) {
  for (int leader = 0; leader < SERVERS; leader++) {
    long unreported = journal_synced_records(leader) - reported[leader];
    if (leader != self && unreported)
      reported[leader] += checked(write(links->peers[leader][self].receiver, scratch, unreported));
  }
}

static int is_committed(long record) {
  int copies = 0;
  for (int server = 0; server < SERVERS; server++) copies += synced_by[server] > record;
  return copies > SERVERS / 2;
}

static void answer_writers(void) {
  synced_by[self] = journal_synced_records(self);
  for (; answered < accepted && is_committed(answered); answered++)
    checked(write(links->writers[writer_of[answered % IN_FLIGHT_MAX]].receiver, scratch, 1));
}

void serve(int server, const struct links *all_links, int file) {
  self = server;
  links = all_links;
  int poll = checked(epoll_create1(0)), synced_event = journal_start(file);
  watch(poll, synced_event, JOURNAL * WRITERS_MAX);
  for (int writer = self; writer < links->writer_count; writer += SERVERS)
    watch(poll, links->writers[writer].receiver, WRITER * WRITERS_MAX + writer);
  for (int peer = 0; peer < SERVERS; peer++) {
    if (peer == self) continue;
    watch(poll, links->peers[peer][self].receiver, LEADER * WRITERS_MAX + peer);
    watch(poll, links->peers[self][peer].sender, FOLLOWER * WRITERS_MAX + peer);
  }

  for (;;) {
    struct epoll_event events[EVENTS_MAX];
    int count = epoll_wait(poll, events, EVENTS_MAX, -1), has_records = 0;
    for (int event = 0; event < count; event++) {
      enum kind kind = events[event].data.u32 / WRITERS_MAX;
      int number = events[event].data.u32 % WRITERS_MAX;
      switch (kind) {
        case WRITER: read_writer(number); break;
        case LEADER: journal_append(number, scratch, read_scratch(links->peers[number][self].receiver)); break;
        case FOLLOWER: synced_by[number] += read_scratch(links->peers[self][number].sender); break;
        case JOURNAL: read_scratch(synced_event); break;
      }
      has_records |= kind == WRITER || kind == LEADER;
    }
    if (received_bytes) replicate();
    if (has_records) journal_flush();
    report_to_leaders();
    answer_writers();
  }
}
