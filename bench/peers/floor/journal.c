// A server's journal, with group commit: records collect in one buffer while a thread syncs the other.

#include "floor.h"

#include <fcntl.h>
#include <pthread.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

// Writing begins again at the start of a full file.
enum { FILE_BYTES = 64 << 20, BUFFER_BYTES = 32 << 20 };

static int file, synced_event;
static _Atomic long synced_bytes[SERVERS];

// The lock guards the variables below it.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t has_work = PTHREAD_COND_INITIALIZER;
static char buffers[2][BUFFER_BYTES];
static int open_buffer;
static long open_bytes, appended_bytes[SERVERS];

int journal_create(const char *directory) {
  static const char page[4096];
  int created = checked(open(directory, O_TMPFILE | O_WRONLY, 0600));
  for (long written = 0; written < FILE_BYTES;) written += checked(write(created, page, sizeof page));
  checked(fsync(created));
  return created;
}

static void *flush_forever(void *unused) {
  for (long position = 0;;) {
    pthread_mutex_lock(&lock);
    while (!open_bytes) pthread_cond_wait(&has_work, &lock);
    const char *bytes = buffers[open_buffer];
    long count = open_bytes, ends[SERVERS];
    memcpy(ends, appended_bytes, sizeof ends);
    open_buffer = !open_buffer;
    open_bytes = 0;
    pthread_mutex_unlock(&lock);

    if (position + count > FILE_BYTES) position = 0;
    position += checked(pwrite(file, bytes, count, position));
    checked(fdatasync(file));
    for (int leader = 0; leader < SERVERS; leader++) synced_bytes[leader] = ends[leader];
    checked(eventfd_write(synced_event, 1));
  }
  return unused;
}

int journal_start(int created) {
  pthread_t thread;
  file = created;
  synced_event = checked(eventfd(0, 0));
  if (pthread_create(&thread, NULL, flush_forever, NULL)) abort();
  return synced_event;
}

void journal_append(int leader, const char *bytes, long count) {
  pthread_mutex_lock(&lock);
  if (open_bytes + count > BUFFER_BYTES) {
    fputs("floor: one server's disk has fallen too far behind the others\n", stderr);
    exit(1);
  }
  memcpy(buffers[open_buffer] + open_bytes, bytes, count);
  open_bytes += count;
  appended_bytes[leader] += count;
  pthread_mutex_unlock(&lock);
}

void journal_flush(void) { pthread_cond_signal(&has_work); }

long journal_synced_records(int leader) { return synced_bytes[leader] / RECORD_BYTES; }
