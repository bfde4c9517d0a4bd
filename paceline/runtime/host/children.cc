#include "paceline/runtime/host/children.h"

#include <algorithm>
#include <csignal>
#include <fstream>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/os/events.h"
#include "paceline/os/self.h"
#include "paceline/runtime/log_format.h"

namespace paceline::runtime {
namespace {

// Unread bytes at which a child counts as frozen. It gets no further commands.
constexpr std::size_t kMaxUnread = 64U << 20U;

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
  return has_level(last, core::Level::Info) ? std::string() : last;
}

// Only these run code of the user, which may print before it becomes a process of the run.
bool runs_foreign_code(NodeId node) { return node.role == Role::Worker || node == kEvaluator; }

}  // namespace

// ---- one child ----

void ExitReport::note(const cluster::Event& event) {
  if (const auto* stop = std::get_if<core::Stop>(&event)) stop_ = *stop;
  if (const auto* failed = std::get_if<cluster::CannotStart>(&event)) {
    stop_ = {exit_code_of(failed->error), to_string(failed->error)};
  }
  if (const auto* memory = std::get_if<cluster::OutOfMemory>(&event)) {
    out_of_memory_ = out_of_memory_.value_or(memory->samples);
    has_thrown_ = true;
  }
  if (const auto* raised = std::get_if<cluster::ScriptRaised>(&event)) exception_ = raised->why;
  if (std::holds_alternative<cluster::ReachedLoop>(event)) exception_.clear();
  if (const auto* ended = std::get_if<cluster::ScriptEnded>(&event)) {
    has_script_ended_ = true;
    has_thrown_ |= ended->exit_code != ExitCode::Ok;
  }
}

os::Ending ExitReport::of_script(os::Ending how, bool is_wrapped) const {
  // A shell exits with 128 + N if signal N has ended its last command.
  for (const int signal : {SIGKILL, SIGSEGV, SIGABRT, SIGBUS, SIGILL, SIGFPE, os::hang_signal()}) {
    if (how.exit_code == 128 + signal) return {0, signal};
  }
  // A wrapper that goes on after the script has failed must not hide that failure.
  if (!is_wrapped || how.exit_code != 0 || how.signal != 0) return how;
  if (has_thrown_) return {1, 0};
  if (stop_) return {to_int(stop_->exit_code), 0};
  return {0, has_script_ended_ ? 0 : SIGKILL};
}

std::string ExitReport::cause(os::Ending how, const std::string& log) const {
  if (how.signal == os::hang_signal()) return cat("its script hung; its stack is in ", log);
  const bool says_why = stop_ && !has_thrown_;  // After an exception the log says more.
  std::string text = says_why ? cat(stop_->why, " (exit code ", how.exit_code, ")")
                              : cat("exit code ", how.exit_code);
  if (how.signal != 0)
    text = cat("killed by signal ", how.signal, " (", os::signal_name(how.signal), ")");
  if (out_of_memory_ && how.signal == SIGKILL) {
    text += "; the kernel killed a process for lack of memory meanwhile (see `dmesg`)";
  } else if (out_of_memory_) {
    return cat("it ran out of memory with ", *out_of_memory_, " samples at once");
  }
  if (!says_why && !exception_.empty()) return cat(text, "; ", exception_);
  const std::string last_line = says_why || how.signal == SIGKILL ? "" : last_log_line(log);
  return last_line.empty() ? text : cat(text, "; the last line of its log: ", last_line);
}

// ---- what the agent asks ----

void Children::start(cluster::ChildId id, NodeId node, const os::ProcessSpec& command,
                     const Job& job) {
  auto process = os::Child::start(command);
  if (!process) {
    news_.push_back({id, node, Event(cluster::CannotStart{process.error()})});
    news_.push_back(
        {id, node, cluster::ChildEnded{id, to_int(ExitCode::Refused), 0, process.error().what}});
    return;
  }
  const int out = process->out.get();
  children_.emplace(
      id, Member{node, std::move(*process), os::LineReader(out), cat(to_line(job), "\n")});
  flush(children_.at(id));
}

void Children::kill(cluster::ChildId id) {
  const auto found = children_.find(id);
  if (found == children_.end()) return;
  found->second.is_killed = true;
  os::kill_process(found->second.process.pid);
}

void Children::tell(cluster::ChildId id, const Command& command) {
  const auto found = children_.find(id);
  if (found == children_.end() || found->second.unsent.size() > kMaxUnread) return;
  Member& child = found->second;
  child.unsent += cat(to_line(command), "\n");
  flush(child);
}

void Children::flush(Member& child) { os::write_some(child.process.in.get(), child.unsent); }

void Children::close_inputs() {
  for (auto& [id, child] : children_) {
    flush(child);
    child.process.in.reset();
  }
}

// ---- what the children do ----

void Children::wait(std::vector<int> readers, Duration timeout) const {
  std::vector<int> writers;
  for (const auto& [id, child] : children_) {
    if (!child.lines.closed()) readers.push_back(child.process.out.get());
    if (!child.unsent.empty()) writers.push_back(child.process.in.get());
  }
  os::await_data(readers, news_.empty() ? timeout : Duration{}, writers);
}

std::vector<Children::News> Children::collect() {
  std::vector<os::Ended> ended;
  while (const auto each = os::reap()) ended.push_back(*each);
  // The last events of a child are in its pipe, and the coordinator's news of it in another.
  for (auto& [id, child] : children_) read(id, child);
  for (const os::Ended& each : ended) {
    const auto found = std::ranges::find_if(
        children_, [&](const auto& child) { return child.second.process.pid == each.pid; });
    // Any other process was an orphaned descendant.
    if (found != children_.end() && end(found->first, found->second, each.how))
      children_.erase(found);
  }
  for (auto& [id, child] : children_) flush(child);
  return std::exchange(news_, {});
}

void Children::read(cluster::ChildId id, Member& child) {
  for (const std::string& line : child.lines.read()) {
    auto event = parse_event(line);
    if (!event) {
      std::ofstream(folder_.now().log(child.node), std::ios::app)
          << (runs_foreign_code(child.node) ? line : to_string(event.error())) << '\n';
      continue;
    }
    if (const auto* said = std::get_if<cluster::Event>(&*event)) child.exit_report.note(*said);
    if (const auto* script = std::get_if<ScriptProcess>(&*event)) {
      child.wrapped_pid = script->pid == child.process.pid ? 0 : script->pid;
    }
    news_.push_back({id, child.node, std::move(*event)});
  }
}

// Returns false if a script outlives its wrapper.
bool Children::end(cluster::ChildId id, Member& child, os::Ending how) {
  // A SIGTERM to all processes ends a shell at once, while the script still hands over its model.
  if (const int rest = child.wrapped_pid != 0 ? os::child_above(child.wrapped_pid) : 0; rest != 0) {
    child.process.pid = rest;
    if (how.signal == SIGKILL) os::kill_process(child.wrapped_pid);
    return false;
  }
  if (child.node.role == Role::Worker)
    how = child.exit_report.of_script(how, child.wrapped_pid != 0);
  if (how.signal == SIGKILL && !child.is_killed && os::memory_kills() > memory_kills_) {
    ++memory_kills_;
    if (!child.exit_report.is_out_of_memory())
      news_.push_back({id, child.node, Event(cluster::OutOfMemory{})});
    child.exit_report.note(cluster::OutOfMemory{});
  }
  const std::string cause = child.exit_report.cause(how, folder_.now().log(child.node).string());
  news_.push_back({id, child.node, cluster::ChildEnded{id, how.exit_code, how.signal, cause}});
  return true;
}

std::optional<cluster::ChildId> Children::find(NodeId node) const {
  for (const auto& [id, child] : children_) {
    if (child.node == node && !child.is_killed) return id;
  }
  return std::nullopt;
}

std::vector<Children::Listed> Children::list() const {
  std::vector<Listed> all;
  for (const auto& [id, child] : children_) {
    all.push_back({child.node, child.wrapped_pid != 0 ? child.wrapped_pid : child.process.pid});
  }
  return all;
}

std::filesystem::path Children::log_of(NodeId node) const { return folder_.now().log(node); }

}  // namespace paceline::runtime
