#include "paceline/os/events.h"

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <memory>

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "paceline/os/process.h"

namespace paceline::os {

namespace {

int milliseconds_of(Duration timeout) {
  const auto bounded = std::clamp<Duration>(timeout, {}, std::chrono::hours(1));
  return static_cast<int>(std::chrono::ceil<std::chrono::milliseconds>(bounded).count());
}

}  // namespace

std::vector<bool> await_data(const std::vector<int>& readers, Duration timeout,
                             const std::vector<int>& writers) {
  std::vector<pollfd> wanted;
  for (const int fd : readers) wanted.push_back({fd, POLLIN, 0});
  for (const int fd : writers) wanted.push_back({fd, POLLOUT, 0});
  while (poll(wanted.data(), wanted.size(), milliseconds_of(timeout)) < 0 && errno == EINTR) {
  }
  std::vector<bool> ready;
  for (const pollfd& each : wanted) ready.push_back(each.revents != 0);
  return ready;
}

bool await_room(int writer, Duration timeout) {
  pollfd room{writer, POLLOUT, 0};
  return poll(&room, 1, milliseconds_of(timeout)) == 1;
}

void write_some(int fd, std::string& bytes) {
  if (bytes.empty()) return;
  const ssize_t n = write(fd, bytes.data(), bytes.size());
  if (n > 0) bytes.erase(0, static_cast<std::size_t>(n));
  if (n < 0 && errno != EAGAIN && errno != EINTR) bytes.clear();
}

Bell::Bell() : count_(eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) {}

void Bell::ring() { eventfd_write(fd(), 1); }

void Bell::clear() {
  eventfd_t rings = 0;
  eventfd_read(fd(), &rings);
}

Signals::Signals() {
  sigset_t set = stop_signals();
  sigaddset(&set, SIGCHLD);
  std::signal(SIGCHLD, SIG_DFL);  // If SIGCHLD is ignored, waitpid() reports no children.
  std::signal(SIGPIPE, SIG_IGN);
  std::signal(SIGXFSZ, SIG_IGN);  // A write beyond the size limit then returns an error.
  pthread_sigmask(SIG_BLOCK, &set, nullptr);
  fd_ = Fd(signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK));
}

std::vector<StopSignal> Signals::take() {
  std::vector<StopSignal> taken;
  signalfd_siginfo info{};
  while (read(fd(), &info, sizeof info) == sizeof info) {
    if (info.ssi_signo == SIGINT) taken.push_back(StopSignal::Interrupt);
    if (info.ssi_signo == SIGTERM) taken.push_back(StopSignal::Terminate);
    if (info.ssi_signo == SIGUSR1) taken.push_back(StopSignal::Warning);
    if (info.ssi_signo == SIGHUP) taken.push_back(StopSignal::Hangup);
  }
  return taken;
}

void without_signals(const std::function<void()>& start) {
  sigset_t all;
  sigset_t before;
  sigfillset(&all);
  pthread_sigmask(SIG_BLOCK, &all, &before);
  const auto restore = [](const sigset_t* mask) { pthread_sigmask(SIG_SETMASK, mask, nullptr); };
  const std::unique_ptr<sigset_t, decltype(restore)> restorer(&before, restore);
  start();
}

void fill_standard_streams() {
  int fd = 0;
  while (fd <= STDERR_FILENO && fd >= 0) fd = open("/dev/null", O_RDWR);
  if (fd > STDERR_FILENO) close(fd);
}

void kill_process(int pid) {
  if (pid > 0) kill(pid, SIGKILL);
}

void terminate_process(int pid) {
  if (pid > 0) kill(pid, SIGTERM);
}

void suspend_process(int pid) {
  if (pid > 0) kill(pid, SIGSTOP);
}

void resume_process(int pid) {
  if (pid > 0) kill(pid, SIGCONT);
}

int parent_process() { return getppid(); }

}  // namespace paceline::os
