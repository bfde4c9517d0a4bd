#include "paceline/parameter_server/worker/checkpoint_collector.h"

#include <algorithm>
#include <chrono>
#include <utility>

namespace paceline::parameter_server {

void CheckpointCollector::begin(core::Checkpoint model, bool awaits_script) {
  collection_.reset();
  if (model.shards.size() != links_.size()) return;
  for (std::uint32_t s = 0; s < links_.size(); ++s) {
    if (!links_[s].is_up) return;
    model.shards[s].values = nullptr;
  }
  ++number_;
  collection_ = {std::move(model), out_.now(), awaits_script};
  if (!awaits_script) ask_servers();
}

bool CheckpointCollector::is_open() const {
  constexpr Duration kScriptTimeout = std::chrono::seconds(5);   // It may validate, or have ended.
  constexpr Duration kServersTimeout = std::chrono::minutes(1);  // The agent waits twice as long.
  if (!collection_) return false;
  const Duration timeout = collection_->awaits_script ? kScriptTimeout : kServersTimeout;
  return out_.now() - collection_->since < timeout;
}

void CheckpointCollector::take_script_state(const Payload& state) {
  if (!state || !collection_ || !std::exchange(collection_->awaits_script, false)) return;
  collection_->checkpoint.optimizer = state;
  ask_servers();
}

void CheckpointCollector::ask_servers() {
  for (std::uint32_t s = 0; s < links_.size(); ++s)
    out_.send(server_node(s), protocol::FetchOptimizer{number_});
}

std::optional<core::Checkpoint> CheckpointCollector::take(std::uint32_t server,
                                                          const protocol::ShardState& head,
                                                          const Payload& payload) {
  if (!collection_ || head.number != number_) return std::nullopt;
  core::Checkpoint& checkpoint = collection_->checkpoint;
  if (server >= checkpoint.shards.size()) return std::nullopt;
  const core::Checkpoint::Shard shard{checkpoint.shards[server].count, payload};
  const auto differs = [&](const core::Checkpoint::Shard& other) {
    return other.values &&
           (other.vectors() != shard.vectors() || checkpoint.version != head.version);
  };
  const bool is_whole =
      shard.vectors() > 0 && size_of(payload) == shard.vectors() * shard.count * sizeof(float);
  if (!is_whole || std::ranges::any_of(checkpoint.shards, differs)) {
    abandon();
    return std::nullopt;
  }
  checkpoint.shards[server] = shard;
  checkpoint.version = head.version;
  const auto is_missing = [](const core::Checkpoint::Shard& each) { return !each.values; };
  if (std::ranges::any_of(checkpoint.shards, is_missing)) return std::nullopt;

  core::Checkpoint whole = std::exchange(collection_, std::nullopt)->checkpoint;
  whole.optimizer_configs = head.optimizer_configs;
  whole.scalars = head.scalars;
  whole.samples = head.progress.samples;
  whole.samples_skipped = head.progress.samples_skipped;
  whole.settled = head.progress.settled;
  whole.policy_state = head.progress.policy;
  whole.optimizer_lag = 0;
  return core::check_finite(whole) ? std::optional(std::move(whole)) : std::nullopt;
}

}  // namespace paceline::parameter_server
