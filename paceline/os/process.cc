#include "paceline/os/process.h"

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <map>
#include <utility>

#include <dirent.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "paceline/base/exit_code.h"
#include "paceline/base/text.h"
#include "paceline/os/events.h"
#include "paceline/os/file.h"
#include "paceline/os/private_folder.h"

namespace paceline::os {
namespace {

namespace fs = std::filesystem;
using Clock = std::chrono::steady_clock;
using namespace std::chrono_literals;

// A copy of a socket would keep its link open after the parent has closed it, and the peer would
// wait for ever. Asio opens sockets without FD_CLOEXEC, and a fork may come before any later
// fcntl(). Files and pipes stay, because a script's arguments may name them, as in /dev/fd/63.
void close_inherited_sockets() {
  const Fd folder(open("/proc/self/fd", O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  alignas(dirent64) char entries[4096];  // opendir() would allocate, which is unsafe after a fork.
  for (long size; (size = syscall(SYS_getdents64, folder.get(), entries, sizeof entries)) > 0;) {
    for (long at = 0; at < size;) {
      const auto* const entry = reinterpret_cast<const dirent64*>(entries + at);
      at += entry->d_reclen;
      const int fd = static_cast<int>(parse_uint(entry->d_name).value_or(0));
      struct stat file {};
      if (fd > STDERR_FILENO && fstat(fd, &file) == 0 && S_ISSOCK(file.st_mode)) close(fd);
    }
  }
}

// Runs between fork and exec, so it may make only async-signal-safe calls.
[[noreturn]] void become(const ProcessSpec& command, char* const* arguments,
                         char* const* environment, int in, int out, int log, pid_t parent) {
  prctl(PR_SET_PDEATHSIG, SIGKILL);
  if (getppid() != parent) _exit(127);  // The parent has died before prctl().
  if (command.embedded.empty()) {
    dup2(in, STDIN_FILENO);
    dup2(out, STDOUT_FILENO);
    dup2(log, STDERR_FILENO);
  } else {
    fcntl(in, F_SETFD, 0);
    fcntl(out, F_SETFD, 0);
    dup2(open("/dev/null", O_RDONLY | O_CLOEXEC), STDIN_FILENO);
    if (!command.is_shown) {
      dup2(log, STDOUT_FILENO);
      dup2(log, STDERR_FILENO);
    }
  }
  if (log > STDERR_FILENO) close(log);  // The next call needs a free descriptor.
  close_inherited_sockets();
  signal(SIGINT, SIG_IGN);
  signal(SIGHUP, SIG_IGN);
  signal(SIGXFSZ, SIG_IGN);  // A log at its size limit must not kill the child.
  signal(SIGPIPE, SIG_DFL);
  sigset_t none;
  sigemptyset(&none);
  sigprocmask(SIG_SETMASK, &none, nullptr);
  execve(command.program.c_str(), arguments, environment);
  // strerror() takes a lock to translate.
  const char* why = errno == ENOENT    ? "No such file or directory"
                    : errno == EACCES  ? "Permission denied"
                    : errno == ENOEXEC ? "Exec format error"
                                       : "The system cannot start this program";
  (void)!write(STDERR_FILENO, why, std::strlen(why));
  _exit(127);
}

// Shell scripts use the small numbers for their own redirections.
void move_out_of_the_way(Fd& fd) {
  constexpr int kFirstFree = 100;
  Fd moved(fcntl(fd.get(), F_DUPFD_CLOEXEC, kFirstFree));
  if (moved.is_open()) fd = std::move(moved);
}

tl::unexpected<Error> cannot_start(const ProcessSpec& command, int error) {
  return fail(Code::Refused, cat("cannot start ", command.program, ": ", std::strerror(error)),
              "the machine is short of processes, memory or open files");
}

}  // namespace

Result<std::string> peek_line(int pipe) {
  int ends[2] = {-1, -1};
  if (pipe2(ends, O_CLOEXEC | O_NONBLOCK) != 0)
    return fail(Code::Refused, "the process cannot open another pipe");
  const Fd reader(ends[0]);
  const Fd writer(ends[1]);
  tee(pipe, writer.get(), LineReader::kMaxLine, SPLICE_F_NONBLOCK);
  std::vector<std::string> lines = LineReader(reader.get()).read();
  if (lines.empty()) return fail(Code::Unavailable, "the pipe from the agent holds no line");
  return std::move(lines.front());
}

std::vector<std::string> LineReader::read() {
  char chunk[65536];
  while (!closed_) {
    const ssize_t n = ::read(fd_, chunk, sizeof chunk);
    if (n < 0 && errno == EINTR) continue;
    if (n < 0 && (errno == EAGAIN || errno == EWOULDBLOCK)) break;
    if (n <= 0 || buffer_.size() > kMaxLine) {
      closed_ = true;
    } else {
      buffer_.append(chunk, static_cast<std::size_t>(n));
    }
  }
  std::vector<std::string> lines;
  std::size_t begin = 0;
  for (std::size_t end; (end = buffer_.find('\n', begin)) != std::string::npos; begin = end + 1) {
    lines.push_back(buffer_.substr(begin, end - begin));
  }
  buffer_.erase(0, begin);
  return lines;
}

bool write_line(int fd, std::string_view line, int timeout_ms) {
  const std::string text = cat(line, "\n");
  std::string_view rest = text;
  while (true) {
    rest.remove_prefix(write_all(fd, rest));
    if (rest.empty()) return true;
    if (errno != EAGAIN || !await_room(fd, std::chrono::milliseconds(timeout_ms))) return false;
  }
}

Result<Child> Child::start(const ProcessSpec& command) {
  int in[2];
  int out[2];
  if (pipe2(in, O_CLOEXEC) != 0) return cannot_start(command, errno);
  Fd in_read(in[0]);
  Fd in_write(in[1]);
  if (pipe2(out, O_CLOEXEC) != 0) return cannot_start(command, errno);
  Fd out_read(out[0]);
  Fd out_write(out[1]);
  Fd log = open_to_append(command.log);
  if (!log.is_open()) log = Fd(open("/dev/null", O_WRONLY | O_CLOEXEC));  // The disk has failed.
  if (!log.is_open()) return cannot_start(command, errno);
  std::vector<char*> arguments;
  arguments.push_back(const_cast<char*>(command.program.c_str()));
  for (const std::string& argument : command.arguments) {
    arguments.push_back(const_cast<char*>(argument.c_str()));
  }
  arguments.push_back(nullptr);
  if (!command.embedded.empty()) {
    move_out_of_the_way(in_read);
    move_out_of_the_way(out_write);
  }
  const auto path_of = [](const Fd& fd) {
    return cat("\"/proc/", getpid(), "/fd/", fd.get(), "\"");
  };
  std::string embedded = command.embedded;
  embedded.replace(0, 1,
                   cat(R"(PACELINE_WORKER={"from_agent":)", in_read.get(), R"(,"to_agent":)",
                       out_write.get(), R"(,"pipes":[)", path_of(in_write), ",", path_of(out_read),
                       R"(],"agent":)", getpid(), ","));
  std::vector<char*> environment;
  std::string gpu = cat("CUDA_VISIBLE_DEVICES=", command.gpu);
  for (char** each = environ; *each != nullptr; ++each) {
    const std::string_view entry = *each;
    const bool is_replaced = entry.starts_with("PACELINE_WORKER=") ||
                             (!command.gpu.empty() && entry.starts_with("CUDA_VISIBLE_DEVICES="));
    if (!is_replaced) environment.push_back(*each);
  }
  if (!command.embedded.empty()) environment.push_back(embedded.data());
  if (!command.gpu.empty()) environment.push_back(gpu.data());
  environment.push_back(nullptr);
  const pid_t parent = getpid();
  const pid_t pid = fork();
  if (pid < 0) return cannot_start(command, errno);
  if (pid == 0) {
    become(command, arguments.data(), environment.data(), in_read.get(), out_write.get(), log.get(),
           parent);
  }
  fcntl(in_write.get(), F_SETFL, O_NONBLOCK);
  fcntl(out_read.get(), F_SETFL, O_NONBLOCK);
  return Child{pid, std::move(in_write), std::move(out_read)};
}

bool may_have_gpus() {
  // The last two belong to AMD and to WSL2.
  const auto files = {"/proc/driver/nvidia", "/dev/nvidiactl", "/dev/kfd", "/dev/dxg"};
  return std::ranges::any_of(files, [](const char* each) { return access(each, F_OK) == 0; });
}

std::vector<std::string> visible_gpus() {
  const char* const visible = std::getenv("CUDA_VISIBLE_DEVICES");
  if (visible == nullptr) return {};
  const auto gpus = split(visible, ',');
  return {gpus.begin(), gpus.end()};
}

std::string gpus_of(std::uint32_t local, std::uint32_t workers) {
  const std::vector<std::string> gpus = visible_gpus();
  if (gpus.size() <= 1 || workers <= 1) return "";
  std::vector<std::string> own(std::max<std::size_t>(gpus.size() / workers, 1));
  for (std::size_t i = 0; i < own.size(); ++i)
    own[i] = gpus[(local * own.size() + i) % gpus.size()];
  return join(own, ",");
}

std::optional<Ended> reap() {
  int status = 0;
  pid_t pid = 0;
  do {
    pid = waitpid(-1, &status, WNOHANG);
  } while (pid < 0 && errno == EINTR);
  if (pid <= 0) return std::nullopt;
  if (WIFSIGNALED(status)) return Ended{pid, {0, WTERMSIG(status)}};
  return Ended{pid, {WEXITSTATUS(status), 0}};
}

// ---- nobody is left ----

std::vector<ProcessInfo> all_processes() {
  std::vector<ProcessInfo> found;
  std::error_code error;
  fs::directory_iterator entries("/proc", error);
  for (; !error && entries != fs::directory_iterator(); entries.increment(error)) {
    const auto pid = parse_uint(entries->path().filename().string());
    if (!pid) continue;
    std::ifstream file(entries->path() / "stat");
    std::string line;
    std::getline(file, line);
    // The line is "123 (a name) S 1 ...". The name is field 2, as proc(5) counts them.
    const auto words = split(std::string_view(line).substr(line.rfind(')') + 1), ' ');
    const auto field = [&](std::size_t number) {
      return words.size() > number - 2 ? parse_uint(words[number - 2]).value_or(0) : 0;
    };
    found.push_back(
        {.pid = static_cast<pid_t>(*pid),
         .parent = static_cast<pid_t>(field(4)),
         .group = static_cast<pid_t>(field(5)),
         .has_terminal = field(7) != 0,
         .cpu_seconds = static_cast<double>(field(14) + field(15) + field(16) + field(17)) /
                        static_cast<double>(sysconf(_SC_CLK_TCK)),
         .touched_bytes = (field(10) + field(12)) * static_cast<std::uint64_t>(getpagesize())});
  }
  return found;
}

namespace {

bool has_children() {
  siginfo_t info{};
  return waitid(P_ALL, 0, &info, WEXITED | WNOHANG | WNOWAIT) == 0 || errno != ECHILD;
}

}  // namespace

pid_t child_above(pid_t pid) {
  const std::vector<ProcessInfo> all = all_processes();
  for (std::size_t depth = 0; depth < all.size(); ++depth) {
    const auto found = std::ranges::find(all, pid, &ProcessInfo::pid);
    if (found == all.end()) break;
    if (found->parent == getpid()) return pid;
    pid = found->parent;
  }
  return 0;
}

bool may_be_interactive_shell(const std::string& pid) {
  for (const ProcessInfo& each : all_processes()) {
    if (cat(each.pid) == pid) return each.has_terminal && each.group != getpgrp();
  }
  return true;
}

void adopt_orphans() { prctl(PR_SET_CHILD_SUBREAPER, 1); }

void end_descendants(Duration timeout, const std::function<bool()>& is_forced) {
  constexpr Duration kAfterTerm = 500ms;
  constexpr Duration kGiveUp = 10s;  // A process that waits for a dead disk never ends.
  const auto begun = Clock::now();
  while (true) {
    while (reap()) {
    }
    if (is_forced && is_forced()) timeout = std::min(timeout, Duration(Clock::now() - begun));
    const Duration waited = Clock::now() - begun;
    if (!has_children() || waited > timeout + kGiveUp) return;
    if (waited >= timeout) {
      // The children of these processes become ours, and the next round ends them.
      const int signal = waited < timeout + kAfterTerm ? SIGTERM : SIGKILL;
      for (const ProcessInfo& each : all_processes()) {
        if (each.parent == getpid()) kill(each.pid, signal);
      }
    }
    poll(nullptr, 0, 10);
  }
}

sigset_t stop_signals() {
  sigset_t set;
  sigemptyset(&set);
  for (const int signal : {SIGINT, SIGTERM, SIGHUP, SIGUSR1}) {
    struct sigaction now {};
    if (sigaction(signal, nullptr, &now) == 0 && now.sa_handler != SIG_IGN) sigaddset(&set, signal);
  }
  return set;
}

void block_stop_signals() {
  const sigset_t set = stop_signals();
  sigprocmask(SIG_BLOCK, &set, nullptr);
}

bool await_stop_signal(Duration timeout) {
  const sigset_t set = stop_signals();
  const timespec pause{timeout / 1s, (timeout % 1s).count()};
  return sigtimedwait(&set, nullptr, &pause) > 0;
}

bool has_stop_signal() {
  const sigset_t stops = stop_signals();
  sigset_t pending;
  sigpending(&pending);
  sigandset(&pending, &pending, &stops);
  return sigisemptyset(&pending) == 0;
}

int supervised(const std::function<int(pid_t supervisor)>& run,
               const std::function<void()>& in_supervisor) {
  std::fflush(nullptr);      // Otherwise both processes would write the buffered output.
  signal(SIGCHLD, SIG_DFL);  // If SIGCHLD is ignored, waitpid() reports no children.
  sigset_t before;
  sigset_t heard = stop_signals();
  sigaddset(&heard, SIGCHLD);
  sigprocmask(SIG_BLOCK, &heard, &before);
  adopt_orphans();
  const pid_t supervisor = getpid();
  const pid_t child = fork();
  if (child <= 0) {
    sigprocmask(SIG_SETMASK, &before, nullptr);
    // If fork() has failed, the run goes on without a supervisor.
    return run(child == 0 ? supervisor : 0);
  }
  if (in_supervisor) in_supervisor();
  while (true) {
    siginfo_t info{};
    const int signal = sigwaitinfo(&heard, &info);
    // Ctrl+C in a terminal reaches the child too; a signal that somebody sends may not.
    const bool has_it = signal == SIGINT && info.si_code == SI_KERNEL;
    if (signal > 0 && signal != SIGCHLD && !has_it) kill(child, signal);
    while (const auto ended = reap()) {
      if (ended->pid != child) continue;
      end_descendants(0s);
      if (ended->how.signal != 0) os::PrivateFolder::remove_abandoned();
      if (ended->how.signal == 0) return ended->how.exit_code;
      // The user has stopped the command before it started anything.
      if (sigismember(&heard, ended->how.signal) == 1)
        return ended->how.signal == SIGINT ? to_int(ExitCode::Interrupted)
                                           : to_int(ExitCode::Terminated);
      std::fprintf(stderr, "paceline: the agent was killed by %s, and all its processes with it\n",
                   signal_name(ended->how.signal).c_str());
      return to_int(ExitCode::Failed);
    }
  }
}

std::string signal_name(int signal) {
#define PACELINE_NAMED(name) \
  { name, #name }
  static const std::map<int, std::string> kNames{
      PACELINE_NAMED(SIGHUP),  PACELINE_NAMED(SIGINT),  PACELINE_NAMED(SIGQUIT),
      PACELINE_NAMED(SIGILL),  PACELINE_NAMED(SIGTRAP), PACELINE_NAMED(SIGABRT),
      PACELINE_NAMED(SIGBUS),  PACELINE_NAMED(SIGFPE),  PACELINE_NAMED(SIGKILL),
      PACELINE_NAMED(SIGUSR1), PACELINE_NAMED(SIGSEGV), PACELINE_NAMED(SIGUSR2),
      PACELINE_NAMED(SIGPIPE), PACELINE_NAMED(SIGALRM), PACELINE_NAMED(SIGTERM),
      PACELINE_NAMED(SIGXCPU), PACELINE_NAMED(SIGXFSZ), PACELINE_NAMED(SIGSYS)};
#undef PACELINE_NAMED
  return kNames.contains(signal) ? kNames.at(signal) : cat("signal ", signal);
}

std::string program_folder() {
  std::error_code error;
  const auto program = fs::read_symlink("/proc/self/exe", error);
  return error ? std::string(".") : program.parent_path().string();
}

}  // namespace paceline::os
