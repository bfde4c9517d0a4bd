#include "paceline/cluster/children.h"

#include <algorithm>
#include <chrono>
#include <utility>

namespace paceline::cluster {
namespace {

// Longest wait for the previous process, which may never end if it waits for a dead disk.
constexpr Duration kDying = std::chrono::seconds(5);

struct Notes {
  Child& child;
  void operator()(const Listening&) const { child.listens = true; }
  void operator()(const Stats& stats) const { child.stats = stats.stats; }
  void operator()(const ModelSaved& saved) const { child.saved = saved; }
  void operator()(const CacheSaved&) const {}  // See CheckpointCopier.
  void operator()(const CannotStart& cannot) const {
    child.stop = core::Stop{exit_code_of(cannot.error), to_string(cannot.error)};
  }
  void operator()(const core::Stop& stop) const { child.stop = stop; }
  void operator()(const WorkerRefused& refused) const { child.refusal = refused; }
  void operator()(const ReachedLoop&) const {
    child.has_reached_loop = true;
    child.exception.reset();  // It came from an earlier program of the script's command.
  }
  void operator()(const HoldsPartitions&) const { child.holds_partitions = true; }
  void operator()(const ScriptRefused&) const { child.is_script_refused = true; }
  void operator()(const ScriptEnded& ended) const { child.script_end = ended.exit_code; }
  void operator()(const ScriptRaised& raised) const { child.exception = raised; }
  void operator()(const ScriptFinished&) const { child.has_finished = true; }
  void operator()(const LoopCounted& counted) const {
    child.count = counted.is_right ? LoopCount::Right : LoopCount::Wrong;
  }
  void operator()(const ActsAsMain&) const { child.acts_as_main = child.is_main; }
  void operator()(const OutOfMemory& lack) const {
    child.out_of_memory = std::max(child.out_of_memory.value_or(0), lack.samples);
  }
  void operator()(const DeviceFailed& failed) const { child.device_failure = failed; }
};

}  // namespace

Death death_of(const ChildEnded& ended) {
  return {static_cast<std::uint32_t>(ended.exit_code), static_cast<std::uint32_t>(ended.signal),
          ended.cause.substr(0, kMaxReportText)};
}

Child* Children::find(NodeId node) {
  const auto found = children_.find(node);
  return found == children_.end() ? nullptr : &found->second;
}

Child* Children::living(NodeId node) {
  Child* const child = find(node);
  return child != nullptr && !child->ended ? child : nullptr;
}

std::vector<NodeId> Children::nodes() const {
  std::vector<NodeId> all;
  all.reserve(children_.size());
  for (const auto& [node, child] : children_) all.push_back(node);
  return all;
}

bool Children::is_free(NodeId node) {
  return !children_.contains(node) && std::ranges::all_of(dismissed_, [&](const auto& each) {
    return each.second.node != node || turn_.has_come(each.second.at + kDying);
  });
}

void Children::spawn(Spawn spawn) {
  spawn.child = ++last_id_;
  children_[spawn.node] = {.id = spawn.child,
                           .generation = spawn.generation,
                           .since = turn_.now,
                           .heard = turn_.now,
                           .is_main = spawn.is_main,
                           .acts_as_main = spawn.is_main};
  turn_.emit(std::move(spawn));
}

void Children::tell(NodeId node, Command command) {
  Child* const child = living(node);
  if (child == nullptr) return;
  turn_.emit(Tell{child->id, std::move(command)});
}

void Children::kill(NodeId node) {
  if (const Child* const child = living(node)) turn_.emit(Kill{child->id});
}

void Children::dismiss(NodeId node) {
  kill(node);
  if (const Child* const child = living(node)) dismissed_[child->id] = {node, turn_.now};
  children_.erase(node);
}

std::optional<NodeId> Children::node_of(ChildId id) const {
  const auto found =
      std::ranges::find_if(children_, [&](const auto& each) { return each.second.id == id; });
  return found == children_.end() ? std::nullopt : std::optional(found->first);
}

std::optional<NodeId> Children::note(const ChildSaid& said) {
  const std::optional<NodeId> node = node_of(said.child);
  if (!node) return node;
  Child& child = children_.at(*node);
  child.heard = turn_.now;
  std::visit(Notes{child}, said.event);
  return node;
}

void Children::note(const ChildEnded& ended) {
  dismissed_.erase(ended.child);
  if (const std::optional<NodeId> node = node_of(ended.child)) children_.at(*node).ended = ended;
}

}  // namespace paceline::cluster
