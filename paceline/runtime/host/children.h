#pragma once

#include <cstdint>
#include <filesystem>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "paceline/cluster/io.h"
#include "paceline/os/machine.h"
#include "paceline/os/process.h"
#include "paceline/runtime/job.h"
#include "paceline/store/run_folder.h"

namespace paceline::runtime {

// An ExitReport collects what a process has said, to explain its end.
class ExitReport {
 public:
  void note(const cluster::Event& event);
  bool is_out_of_memory() const { return out_of_memory_.has_value(); }

  // A script's command may be a wrapper, such as a shell script, that starts Python. This returns
  // how the script would have ended without one.
  os::Ending of_script(os::Ending how, bool is_wrapped) const;
  // Says in words how the process has ended, and what the user can do about it.
  std::string cause(os::Ending how, const std::string& log) const;

 private:
  std::optional<core::Stop> stop_;
  std::optional<std::uint64_t> out_of_memory_;
  std::string exception_;  // See cluster::ScriptRaised::why.
  bool has_script_ended_ = false;
  bool has_thrown_ = false;  // The script raised an exception after it had joined the run.
};

// Holds the child processes of a host, and their pipes. It never waits for a child.
//
// Invariant: each child that start() has got ends with one ChildEnded, after all its events.
class Children {
 public:
  explicit Children(store::RunFolder folder) : folder_(std::move(folder)) {}

  void start(cluster::ChildId id, NodeId node, const os::ProcessSpec& command, const Job& job);
  // These two ignore a child that has ended.
  void kill(cluster::ChildId id);
  void tell(cluster::ChildId id, const Command& command);
  void close_inputs();  // Each child's role ends when it sees that.

  // Waits until a child's pipe or one of `readers` is ready.
  void wait(std::vector<int> readers, Duration timeout) const;
  struct News {
    cluster::ChildId child = 0;
    NodeId node;
    std::variant<Event, cluster::ChildEnded> what;
  };
  std::vector<News> collect();

  std::optional<cluster::ChildId> find(NodeId node) const;
  struct Listed {
    NodeId node;
    int pid = 0;
    bool operator==(const Listed&) const = default;
  };
  std::vector<Listed> list() const;
  std::filesystem::path log_of(NodeId node) const;  // The log of the node's last process.

 private:
  struct Member {
    NodeId node;
    os::Child process;
    os::LineReader lines;
    std::string unsent;  // Lines for the child. The job comes first.
    ExitReport exit_report = {};
    int wrapped_pid = 0;  // The script's process, if that is not `process`.
    bool is_killed = false;
  };

  void flush(Member& child);
  void read(cluster::ChildId id, Member& child);
  bool end(cluster::ChildId id, Member& child, os::Ending how);

  const store::RunFolder folder_;
  std::map<cluster::ChildId, Member> children_;
  std::vector<News> news_;
  // Kills by the kernel that are explained, or came before the run.
  std::uint64_t memory_kills_ = os::memory_kills();
};

}  // namespace paceline::runtime
