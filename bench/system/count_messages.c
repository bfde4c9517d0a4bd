// Counts the messages that Paceline's roles send, for scaling.py. Load it with LD_PRELOAD.
// The file $MESSAGE_COUNTS has a 64-bit counter for each message type (paceline/protocol/frame.h).
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { kTypes = 256, kTypeOffset = 4, kHeaderBytes = 20 };

static _Atomic uint64_t* counts;

// An agent's gateway only relays messages, which their senders have counted already.
__attribute__((constructor)) static void map_counts(int argc, char** argv) {
  const char* path = getenv("MESSAGE_COUNTS");
  const int is_agent = argc > 1 && (strcmp(argv[1], "train") == 0 || strcmp(argv[1], "join") == 0);
  if (path == NULL || is_agent) return;
  const int file = open(path, O_RDWR);
  counts = mmap(NULL, kTypes * sizeof *counts, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (counts == MAP_FAILED) abort();
  close(file);
}

// The transport gives each frame's header a buffer of its own.
ssize_t sendmsg(int socket, const struct msghdr* message, int flags) {
  const ssize_t sent = syscall(SYS_sendmsg, socket, message, flags);
  ssize_t offset = 0;
  for (size_t i = 0; counts != NULL && i < message->msg_iovlen && offset < sent; ++i) {
    const unsigned char* bytes = message->msg_iov[i].iov_base;
    const size_t size = message->msg_iov[i].iov_len;
    if (size >= kHeaderBytes && memcmp(bytes, "PCL1", 4) == 0) ++counts[bytes[kTypeOffset]];
    offset += size;
  }
  return sent;
}
