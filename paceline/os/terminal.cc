#include "paceline/os/terminal.h"

#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>

#include <fcntl.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/signalfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <termios.h>
#include <unistd.h>

#include "paceline/os/file.h"

namespace paceline::os {
namespace {

sigset_t terminal_signals() {
  sigset_t set;
  sigemptyset(&set);
  for (const int signal : {SIGWINCH, SIGTSTP, SIGQUIT}) sigaddset(&set, signal);
  return set;
}

}  // namespace

std::optional<TerminalSize> terminal_size(int fd) {
  winsize size{};
  if (ioctl(fd, TIOCGWINSZ, &size) != 0) return std::nullopt;
  return TerminalSize{size.ws_col, size.ws_row};
}

bool is_terminal(int fd) { return isatty(fd) != 0; }

bool has_terminal_alone() {
  struct stat out {};
  return fstat(kStandardOutput, &out) == 0 && !S_ISFIFO(out.st_mode) && !S_ISSOCK(out.st_mode) &&
         tcgetpgrp(kStandardError) > 0;
}

std::pair<Fd, Fd> make_message_pair() {
  int ends[2];
  if (socketpair(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0, ends) != 0) return {};
  return {Fd(ends[0]), Fd(ends[1])};
}

void send_message(const Fd& socket, std::string_view message) {
  send(socket.get(), message.data(), message.size(), MSG_DONTWAIT | MSG_NOSIGNAL);
}

std::string receive_message(const Fd& socket) {
  char bytes[65536];
  const ssize_t count = recv(socket.get(), bytes, sizeof bytes, MSG_DONTWAIT);
  return count > 0 ? std::string(bytes, static_cast<std::size_t>(count)) : "";
}

std::unique_ptr<PseudoTerminal> PseudoTerminal::open() {
  termios modes{};
  const TerminalSize size = terminal_size(kStandardError).value_or(TerminalSize{});
  if (tcgetattr(kStandardError, &modes) != 0 || size.columns == 0 || size.rows == 0) return nullptr;
  auto made = std::make_unique<PseudoTerminal>();
  made->master_ = Fd(posix_openpt(O_RDWR | O_NOCTTY | O_NONBLOCK | O_CLOEXEC));
  if (!made->master_.is_open() || unlockpt(made->master_.get()) != 0) return nullptr;
  const char* const name = ptsname(made->master_.get());
  const Fd slave(name == nullptr ? -1 : ::open(name, O_RDWR | O_NOCTTY | O_CLOEXEC));
  modes.c_oflag &= ~static_cast<tcflag_t>(OPOST);  // The real terminal translates newlines.
  if (!slave.is_open() || tcsetattr(slave.get(), TCSANOW, &modes) != 0) return nullptr;
  const sigset_t signals = terminal_signals();
  made->signals_ = Fd(signalfd(-1, &signals, SFD_NONBLOCK | SFD_CLOEXEC));
  if (made->signals_.is_open()) made->real_ = duplicate(kStandardError);
  if (!made->real_.is_open()) return nullptr;
  made->follow_size();
  std::fflush(nullptr);
  made->has_stdout_ = tcgetsid(kStandardOutput) == tcgetsid(kStandardError);
  if (made->has_stdout_) redirect(kStandardOutput, slave.get());
  redirect(kStandardError, slave.get());
  return made;
}

PseudoTerminal::~PseudoTerminal() {
  if (!real_.is_open()) return;
  if (has_stdout_) redirect(kStandardOutput, real_.get());
  redirect(kStandardError, real_.get());
}

void PseudoTerminal::read_output(std::string& output, std::size_t max_bytes) {
  char bytes[4096];
  while (output.size() < max_bytes) {
    const ssize_t count = read(master_.get(), bytes, sizeof bytes);
    if (count <= 0) return;
    output.append(bytes, static_cast<std::size_t>(count));
  }
}

void PseudoTerminal::write(std::string_view bytes) {
  while (true) {
    bytes.remove_prefix(write_all(real_.get(), bytes));
    if (bytes.empty() || errno != EAGAIN) return;
    pollfd ready{real_.get(), POLLOUT, 0};
    poll(&ready, 1, -1);
  }
}

std::optional<TerminalSize> PseudoTerminal::follow_size() {
  winsize size{};
  if (ioctl(real_.get(), TIOCGWINSZ, &size) != 0) return std::nullopt;
  ioctl(master_.get(), TIOCSWINSZ, &size);
  return TerminalSize{size.ws_col, size.ws_row};
}

bool PseudoTerminal::is_in_foreground() const { return tcgetpgrp(real_.get()) == getpgrp(); }

void PseudoTerminal::catch_signals() {
  const sigset_t signals = terminal_signals();
  pthread_sigmask(SIG_BLOCK, &signals, nullptr);
}

int PseudoTerminal::take_signal() {
  signalfd_siginfo info{};
  if (read(signals_.get(), &info, sizeof info) <= 0 || info.ssi_signo == SIGWINCH) return 0;
  return static_cast<int>(info.ssi_signo);
}

void PseudoTerminal::obey_signal(int signal) {
  sigset_t one;
  sigemptyset(&one);
  sigaddset(&one, signal);
  raise(signal);
  pthread_sigmask(SIG_UNBLOCK, &one, nullptr);  // The process stops here.
  pthread_sigmask(SIG_BLOCK, &one, nullptr);
}

}  // namespace paceline::os
