#include "paceline/runtime/member.h"

#include <algorithm>
#include <cerrno>
#include <csignal>
#include <cstring>
#include <fstream>
#include <utility>

#include <fcntl.h>
#include <nlohmann/json.hpp>
#include <sys/signalfd.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/runtime/watchdog.h"

namespace paceline::runtime {
namespace {

constexpr int kWriteTimeoutMs = 1000;

// Returns the last line of a log, or nothing if that is an info line of Paceline. After a Python
// traceback it returns the line that names the exception.
std::string last_log_line(const std::string& path) {
  std::ifstream file(path, std::ios::binary);
  file.seekg(0, std::ios::end);
  file.seekg(std::max<std::streamoff>(0, file.tellg() - std::streamoff{8192}));
  std::string last;
  enum class At : std::uint8_t { Lines, Traceback, Exception } at = At::Lines;
  for (std::string line; std::getline(file, line);) {
    const bool is_inner = line.empty() || line.front() == ' ';
    if (line.starts_with("Traceback ")) {
      at = At::Traceback;
    } else if (at == At::Lines || (at == At::Traceback && !is_inner)) {
      last = line;
      if (at == At::Traceback) at = At::Exception;
    }
  }
  const bool is_calm = last.find("Z info ") == 23;  // log_line() writes this format.
  return is_calm ? std::string() : last;
}

}  // namespace

void Member::note(const Event& event) {
  if (event.pid) {
    script_pid = *event.pid;
    is_wrapped = script_pid != child.pid;
  }
  has_thrown |= event.out_of_memory.has_value();
  has_script_ended |= event.script_ended.has_value();
  has_thrown |= event.script_ended.value_or(ExitCode::Ok) != ExitCode::Ok;
}

bool Member::end(Ending how) {
  // A SIGTERM to all processes ends a shell at once, while the script still hands over its model.
  if (const pid_t rest = is_wrapped ? child_above(script_pid) : 0; rest != 0) {
    child.pid = rest;
    if (how.signal == SIGKILL) kill(script_pid, SIGKILL);
    return false;
  }
  // A shell exits with 128 + N if signal N has ended its last command.
  for (const int signal : {SIGKILL, SIGSEGV, SIGABRT, SIGBUS, SIGILL, SIGFPE, kHangSignal}) {
    if (node.role == Role::Worker && how.exit_code == 128 + signal) how = {0, signal};
  }
  // A wrapper that goes on after the script has failed must not hide that failure.
  if (is_wrapped && how.exit_code == 0 && how.signal == 0) {
    if (has_thrown) {
      how.exit_code = 1;
    } else if (stop_reason) {
      how.exit_code = to_int(stop_reason->exit_code);
    } else if (!has_script_ended) {
      how.signal = SIGKILL;
    }
  }
  ended = how;
  child.in.reset();
  return true;
}

bool Restarts::ended(const Ending& how, Clock::time_point now) {
  // A process that ran this long gets new budgets.
  constexpr auto kLongAgo = std::chrono::minutes(10);
  constexpr std::uint32_t kKillsForACrash = 20;
  if (now - std::exchange(last_, now) > kLongAgo) crashes_ = kills_ = 0;
  const bool is_kill = how.signal == SIGKILL || how.signal == SIGTERM;
  const std::uint32_t tries = is_kill ? ++kills_ : ++crashes_;
  if (tries > (is_kill ? kKillsForACrash * max_crashes_ : max_crashes_)) return false;
  const std::uint32_t doublings = is_kill ? 0 : std::min(tries - 1, 6U);
  due_ = now + std::chrono::seconds(1U << doublings);
  return true;
}

bool Restarts::is_due(Clock::time_point now) {
  if (!due_ || now < *due_) return false;
  due_.reset();
  return true;
}

ProcessSpec worker_process(const store::RunSpec& spec, const store::RunFolder& folder, NodeId node,
                           std::uint32_t local, std::uint32_t size) {
  const std::string path = store::absolute_path(folder.path);
  ProcessSpec process{spec.model.program, {}, folder.log(node).string()};
  if (node == kEvaluator) {
    process.arguments = {path, "--evaluate"};
  } else if (!spec.is_script()) {
    process.arguments = {path, "--index", cat(node.index)};
  } else {
    process.arguments = spec.model.arguments;
    const nlohmann::json worker = {{"rank", node.index},
                                   {"size", size},
                                   {"seed", spec.run.seed},
                                   {"local", local},
                                   {"local_steps", spec.sync.local_steps.count},
                                   {"split_batches", to_string(spec.sync.split_batches)},
                                   {"code", spec.code.scheme == "none" ? "" : spec.code.scheme},
                                   {"accept_difference", spec.cluster.accept_difference},
                                   {"run_id", spec.run.id},
                                   {"folder", path},
                                   {"link", folder.link.string()}};
    process.embedded = worker.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
    process.gpu = gpu_of(local);
  }
  return process;
}

Result<Member> start_member(NodeId node, const ProcessSpec& command, const Job& job) {
  auto child = Child::start(command);
  if (!child) return fail(child.error());
  const int out = child->out.get();
  Member member{node, std::move(*child), LineReader(out), command.log};
  send(member, to_line(job));
  return member;
}

void send(const Member& member, std::string_view line) {
  write_line(member.child.in.get(), line, kWriteTimeoutMs);
}

// Returns how many processes the kernel has killed for lack of memory since it booted.
std::uint64_t EndExplainer::memory_kills() {
  std::ifstream file("/proc/vmstat");
  std::string name;
  std::uint64_t value = 0;
  while (file >> name >> value) {
    if (name == "oom_kill") return value;
  }
  return 0;
}

void EndExplainer::note_memory_kill(Member& member) {
  if (!member.ended || member.ended->signal != SIGKILL || memory_kills() <= memory_kills_) return;
  ++memory_kills_;
  member.out_of_memory = member.out_of_memory.value_or(0);
}

std::string EndExplainer::how_it_ended(const Member& member) const {
  const Ending ending = member.ended.value_or(Ending{});
  if (ending.signal == kHangSignal) return cat("its script hung; its stack is in ", member.log);
  std::string text = member.stop_reason
                         ? cat(member.stop_reason->why, " (exit code ", ending.exit_code, ")")
                         : cat("exit code ", ending.exit_code);
  if (ending.signal != 0) {
    text = cat("killed by signal ", ending.signal, " (", signal_name(ending.signal), ")");
  }
  if (member.out_of_memory && ending.signal == SIGKILL) {
    text += "; the kernel killed for want of memory meanwhile (see `dmesg`)";
  } else if (member.out_of_memory) {
    return cat("it ran out of memory with ", *member.out_of_memory, " samples at once");
  }
  const std::string last_line =
      member.stop_reason || ending.signal == SIGKILL ? "" : last_log_line(member.log);
  return last_line.empty() ? text : cat(text, "; the last line of its log: ", last_line);
}

Result<Fd> become_launcher() {
  // If descriptor 0, 1 or 2 is closed, one of our pipes would get its number.
  int fd = 0;
  while (fd <= STDERR_FILENO && fd >= 0) fd = open("/dev/null", O_RDWR);
  if (fd > STDERR_FILENO) close(fd);
  sigset_t set = stop_signals();
  sigaddset(&set, SIGCHLD);
  std::signal(SIGCHLD, SIG_DFL);  // If SIGCHLD is ignored, waitpid() reports no children.
  std::signal(SIGPIPE, SIG_IGN);
  std::signal(SIGXFSZ, SIG_IGN);  // A write beyond the size limit then returns an error.
  sigprocmask(SIG_BLOCK, &set, nullptr);
  Fd signals(signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK));
  if (!signals.is_open()) return fail(Code::Refused, cat("signalfd: ", std::strerror(errno)));
  adopt_orphans();
  return signals;
}

}  // namespace paceline::runtime
