#include "paceline/cli/relay.h"

#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <iterator>
#include <string_view>
#include <utility>

#include <fcntl.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <termios.h>
#include <unistd.h>

#include "paceline/base/text.h"

namespace paceline::cli {
namespace {

// The relay collects output for so long, so that it draws the block once for many small writes.
constexpr std::chrono::milliseconds kFlushEvery{25};
constexpr std::size_t kFlushBytes = 256U << 10U;
// A block disappears if no frame renews it, because its values would be wrong.
constexpr std::chrono::seconds kBlockLasts{5};

sigset_t relayed_signals() {
  sigset_t set;
  sigemptyset(&set);
  for (const int signal : {SIGWINCH, SIGTSTP, SIGQUIT}) sigaddset(&set, signal);
  return set;
}

// The bytes are dropped if the terminal has closed.
void write_to_terminal(int fd, std::string_view bytes) {
  while (!bytes.empty()) {
    const ssize_t written = write(fd, bytes.data(), bytes.size());
    if (written >= 0) {
      bytes.remove_prefix(static_cast<std::size_t>(written));
    } else if (errno == EAGAIN) {
      pollfd ready{fd, POLLOUT, 0};
      poll(&ready, 1, -1);
    } else if (errno != EINTR) {
      return;
    }
  }
}

}  // namespace

std::unique_ptr<Relay> Relay::open() {
  termios modes{};
  winsize size{};
  if (tcgetattr(STDERR_FILENO, &modes) != 0 || ioctl(STDERR_FILENO, TIOCGWINSZ, &size) != 0 ||
      size.ws_col == 0 || size.ws_row == 0) {
    return nullptr;
  }
  auto relay = std::make_unique<Relay>();
  relay->master_ = net::Fd(posix_openpt(O_RDWR | O_NOCTTY | O_NONBLOCK | O_CLOEXEC));
  if (!relay->master_.is_open() || unlockpt(relay->master_.get()) != 0) return nullptr;
  const char* const name = ptsname(relay->master_.get());
  const net::Fd slave(name == nullptr ? -1 : ::open(name, O_RDWR | O_NOCTTY | O_CLOEXEC));
  modes.c_oflag &= ~static_cast<tcflag_t>(OPOST);  // The real terminal translates newlines.
  if (!slave.is_open() || tcsetattr(slave.get(), TCSANOW, &modes) != 0) return nullptr;
  int blocks[2];
  if (socketpair(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0, blocks) != 0) return nullptr;
  relay->blocks_in_ = net::Fd(blocks[0]);
  relay->blocks_out_ = net::Fd(blocks[1]);
  const sigset_t signals = relayed_signals();
  relay->signals_ = net::Fd(signalfd(-1, &signals, SFD_NONBLOCK | SFD_CLOEXEC));
  relay->stop_ = net::Fd(eventfd(0, EFD_CLOEXEC));
  if (!relay->signals_.is_open() || !relay->stop_.is_open()) return nullptr;
  relay->terminal_ = net::Fd(fcntl(STDERR_FILENO, F_DUPFD_CLOEXEC, STDERR_FILENO + 1));
  if (!relay->terminal_.is_open()) return nullptr;
  relay->follow_size();
  std::fflush(nullptr);
  relay->has_stdout_ = tcgetsid(STDOUT_FILENO) == tcgetsid(STDERR_FILENO);
  if (relay->has_stdout_) dup2(slave.get(), STDOUT_FILENO);
  dup2(slave.get(), STDERR_FILENO);
  return relay;
}

Relay::~Relay() {
  if (thread_.joinable()) {
    eventfd_write(stop_.get(), 1);
    thread_.join();
  }
  if (!terminal_.is_open()) return;
  if (has_stdout_) dup2(terminal_.get(), STDOUT_FILENO);
  dup2(terminal_.get(), STDERR_FILENO);
}

void Relay::start() {
  const sigset_t signals = relayed_signals();
  pthread_sigmask(SIG_BLOCK, &signals, nullptr);
  thread_ = std::thread([this] { run(); });
}

Relay::ChildEnds Relay::leave_to_guard() { return {std::move(blocks_out_), std::move(terminal_)}; }

void Relay::run() {
  Clock::time_point next_flush;
  while (true) {
    pollfd ready[] = {{stop_.get(), POLLIN, 0},
                      {master_.get(), POLLIN, 0},
                      {blocks_in_.get(), POLLIN, 0},
                      {signals_.get(), POLLIN, 0}};
    poll(ready, std::size(ready), has_news_ ? static_cast<int>(kFlushEvery.count()) : 1000);
    if (ready[0].revents != 0) break;
    if (ready[1].revents != 0) read_output();
    if (ready[2].revents != 0) read_block();
    if (ready[3].revents != 0) handle_signal();
    const Clock::time_point now = Clock::now();
    if (!block_.empty() && now > block_expires_) {
      block_.clear();
      has_news_ = true;
    }
    if (!has_news_ || (now < next_flush && output_.size() < kFlushBytes)) continue;
    flush();
    next_flush = now + kFlushEvery;
  }
  block_.clear();
  flush();
  read_output();  // All writers have ended, and a pseudo-terminal holds less than kFlushBytes.
  flush();
  write_to_terminal(terminal_.get(), screen_.finish());
}

void Relay::read_output() {
  char bytes[4096];
  while (output_.size() < kFlushBytes) {
    const ssize_t count = read(master_.get(), bytes, sizeof bytes);
    if (count <= 0) return;
    output_.append(bytes, static_cast<std::size_t>(count));
    has_news_ = true;
  }
}

void Relay::read_block() {
  char bytes[65536];
  const ssize_t count = recv(blocks_in_.get(), bytes, sizeof bytes, MSG_DONTWAIT);
  if (count <= 0) return;
  std::vector<std::string> block;
  for (const std::string_view line : split({bytes, static_cast<std::size_t>(count)}, '\n')) {
    if (!line.empty()) block.emplace_back(line);
  }
  block_ = std::move(block);
  block_expires_ = Clock::now() + kBlockLasts;
  has_news_ = true;
}

// Before Ctrl+Z or Ctrl+\ gives the terminal to the shell, the relay erases the block.
void Relay::handle_signal() {
  signalfd_siginfo info{};
  if (read(signals_.get(), &info, sizeof info) <= 0) return;
  has_news_ = true;
  const auto signal = static_cast<int>(info.ssi_signo);
  if (signal == SIGWINCH) return;
  block_.clear();
  flush();
  sigset_t one;
  sigemptyset(&one);
  sigaddset(&one, signal);
  raise(signal);
  pthread_sigmask(SIG_UNBLOCK, &one, nullptr);  // The process stops here, until `fg` or `bg`.
  pthread_sigmask(SIG_BLOCK, &one, nullptr);
  screen_.forget();
}

void Relay::follow_size() {
  winsize size{};
  if (ioctl(terminal_.get(), TIOCGWINSZ, &size) != 0) return;
  ioctl(master_.get(), TIOCSWINSZ, &size);
  screen_.resize(size.ws_col, size.ws_row);
}

// A job in the background prints its output, but no block.
void Relay::flush() {
  follow_size();  // Such a job also gets no SIGWINCH.
  const bool is_in_front = tcgetpgrp(terminal_.get()) == getpgrp();
  if (!is_in_front) {
    screen_.forget();
    block_.clear();
  }
  write_to_terminal(terminal_.get(), screen_.update(output_, block_));
  output_.clear();
  has_news_ = false;
}

}  // namespace paceline::cli
