#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "paceline/cluster/turn.h"

namespace paceline::cluster {

// The state of one child process, collected from its events.
struct Child {
  ChildId id = 0;
  std::uint64_t generation = 0;  // As in Spawn.
  Time since{};                  // Time of its start.
  Time heard{};                  // Time of its last message.
  bool listens = false;
  std::optional<core::Stop> stop = {};  // Set if its role has ended, or could not start.
  std::optional<ChildEnded> ended = {};

  // ---- a coordinator
  std::shared_ptr<const core::RunStats> stats = {};
  std::optional<ModelSaved> saved = {};

  // ---- a worker
  bool is_main = false;
  bool acts_as_main = false;  // It has started as the main worker, or has said ActsAsMain since.
  bool has_reached_loop = false;
  bool holds_partitions = false;
  bool is_script_refused = false;
  bool has_finished = false;
  LoopCount count = LoopCount::Unknown;
  std::optional<ScriptRaised> exception = {};
  std::optional<ExitCode> script_end = {};
  std::optional<WorkerRefused> refusal = {};
  std::optional<std::uint64_t> out_of_memory = {};
  std::optional<DeviceFailed> device_failure = {};

  bool has_ended_well() const { return ended && ended->exit_code == 0 && ended->signal == 0; }
};

inline constexpr std::size_t kMaxReportText = 800;  // All of a host's texts fit into one message.
Death death_of(const ChildEnded& ended);

// Children is the table of this host's processes.
//
// Invariant: a node has at most one child. What a dismissed process says has no effect.
class Children {
 public:
  explicit Children(Turn& turn) : turn_(turn) {}

  Child* find(NodeId node);  // Null if the node has no child.
  Child* living(NodeId node);
  std::vector<NodeId> nodes() const;
  // Returns true if the node has no child, and its former process has let go of its socket.
  bool is_free(NodeId node);

  void spawn(Spawn spawn);
  void tell(NodeId node, Command command);  // Does nothing without a living child.
  void kill(NodeId node);                   // The child stays in the table, and will have ended.
  void dismiss(NodeId node);                // Kills the child, and forgets it.

  // Returns the child's node, or null if it was dismissed.
  std::optional<NodeId> note(const ChildSaid& said);
  void note(const ChildEnded& ended);

 private:
  struct Dismissed {
    NodeId node;
    Time at{};
  };
  std::optional<NodeId> node_of(ChildId id) const;

  Turn& turn_;
  ChildId last_id_ = 0;
  std::map<NodeId, Child> children_;
  std::map<ChildId, Dismissed> dismissed_;  // Those that have not ended yet.
};

}  // namespace paceline::cluster
