// Counts the messages that Paceline's roles send, for scaling.py. Load it with LD_PRELOAD.
// The file $MESSAGE_COUNTS has a 64-bit counter for each message type (paceline/protocol/frame.h).
#define _GNU_SOURCE
#include <dlfcn.h>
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

__attribute__((constructor)) static void map_counts(void) {
  const char* path = getenv("MESSAGE_COUNTS");
  if (path == NULL) return;
  const int file = open(path, O_RDWR);
  counts = mmap(NULL, kTypes * sizeof *counts, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (counts == MAP_FAILED) abort();
  close(file);
}

// The transport gives each frame's header a buffer of its own.
static void count(const unsigned char* bytes, size_t size) {
  if (counts != NULL && size >= kHeaderBytes && memcmp(bytes, "PCL1", 4) == 0)
    ++counts[bytes[kTypeOffset]];
}

// Frames for a process of the same host.
ssize_t sendmsg(int socket, const struct msghdr* message, int flags) {
  const ssize_t sent = syscall(SYS_sendmsg, socket, message, flags);
  ssize_t offset = 0;
  for (size_t i = 0; i < message->msg_iovlen && offset < sent; ++i) {
    count(message->msg_iov[i].iov_base, message->msg_iov[i].iov_len);
    offset += message->msg_iov[i].iov_len;
  }
  return sent;
}

// Frames for another host. Python loads OpenSSL privately, so RTLD_NEXT would not find it.
int SSL_write(void* session, const void* bytes, int size) {
  static int (*_Atomic original)(void*, const void*, int);
  if (original == NULL) original = dlsym(dlopen("libssl.so.3", RTLD_LAZY), "SSL_write");
  count(bytes, size);
  return original(session, bytes, size);
}
