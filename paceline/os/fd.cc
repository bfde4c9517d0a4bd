#include "paceline/os/fd.h"

#include <fcntl.h>
#include <unistd.h>

namespace paceline::os {

void Fd::reset() {
  if (fd_ >= 0) close(std::exchange(fd_, -1));
}

Fd duplicate(int fd) { return Fd(fcntl(fd, F_DUPFD_CLOEXEC, kStandardError + 1)); }

void redirect(int stream, int to) { dup2(to, stream); }

void make_non_blocking(const Fd& fd) {
  fcntl(fd.get(), F_SETFL, fcntl(fd.get(), F_GETFL) | O_NONBLOCK);
}

void enlarge_pipe(const Fd& pipe) {
  constexpr int kBytes = 1 << 20;  // The default limit of Linux.
  fcntl(pipe.get(), F_SETPIPE_SZ, kBytes);
}

}  // namespace paceline::os
