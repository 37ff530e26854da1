// The floor: the least that a write with a quorum's fsync costs on one machine.
//
// Three server processes talk plain TCP, and each has one journal. There are no partitions, checksums, elections or reads.
// Each server leads a third of the writers:
//
//   writer --record--> leader --record--> two followers       every server appends it to its journal and syncs that
//   writer <--byte---- leader <--byte---- two followers       the leader answers once two of the three have synced it
//
// Records have one size, and each connection keeps their order, so an acknowledgement is one byte without content.

#pragma once
#define _GNU_SOURCE

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>

enum {
  SERVERS = 3,
  RECORD_BYTES = 1024,
  WRITERS_MAX = 400,
  // Over all writers. It keeps the sockets' buffers from filling up, so that two servers never wait for each other.
  IN_FLIGHT_MAX = 1024,
  EVENTS_MAX = 256,
};

// The two sockets of a connection. Records go from `sender` to `receiver`, and acknowledgements go back.
struct link {
  int sender, receiver;
};

// All connections. They are made before the servers are forked.
struct links {
  int writer_count;
  // Writer `n` is led by server `n % SERVERS`.
  struct link writers[WRITERS_MAX];
  // By leader and follower.
  struct link peers[SERVERS][SERVERS];
};

// Returns the result of a system call, unless that has failed.
static inline long checked(long result) {
  if (result >= 0) return result;
  perror("floor");
  exit(1);
}

static inline void watch(int poll, int descriptor, uint32_t tag) {
  struct epoll_event event = {.events = EPOLLIN, .data.u32 = tag};
  checked(epoll_ctl(poll, EPOLL_CTL_ADD, descriptor, &event));
}

// journal.c. A process has one journal.

// Returns an unnamed file whose blocks are written and synced, so that a later fsync changes no metadata.
int journal_create(const char *directory);
// Starts the thread that syncs. Returns an eventfd, which that thread writes after each fsync.
int journal_start(int file);
void journal_append(int leader, const char *bytes, long count);
// Has all that was appended written with one fsync.
void journal_flush(void);
long journal_synced_records(int leader);

// server.c

_Noreturn void serve(int server, const struct links *links, int file);
