#include "paceline/parameter_server/worker/script_state_client.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {

ScriptStateClient::ScriptStateClient(core::Outbox& out, const ServerLinks& links, BufferPool& pool,
                                     std::uint64_t parameter_count)
    : out_(out), links_(links), pool_(pool), max_bytes_(core::max_state_bytes(parameter_count)) {}

// ---- the first state ----

void ScriptStateClient::rejoin() {
  if (first_ == First::Asked) first_ = First::Unknown;
  receiver_.reset();
  sender_.reset();
}

void ScriptStateClient::take(const protocol::Welcome& welcome) {
  if (first_ != First::Unknown) return;
  if (!welcome.has_script_state) return settle();
  first_ = First::Asked;
  first_request_ = ++last_number_;
  out_.send(kCoordinator, protocol::FetchScriptState{first_request_});
}

void ScriptStateClient::take(const protocol::ScriptState& state) {
  if (first_ != First::Asked || state.number != first_request_) return;
  if (state.bytes > 0 && state.bytes <= max_bytes_) {
    receiver_.emplace(kCoordinator, state.number, state.bytes, pool_);
  } else {
    settle();
  }
}

void ScriptStateClient::take(const protocol::Chunk& chunk, const Payload& payload) {
  if (!receiver_ || !receiver_->take(chunk, payload, out_) || !receiver_->is_done()) return;
  news_.first_state = receiver_->payload();
  receiver_.reset();
  settle();
}

void ScriptStateClient::settle() {
  first_ = First::Settled;
  news_.knows_first_state = true;
}

// ---- the script's own state ----

// A newer state replaces one that is still under way.
void ScriptStateClient::give(const Payload& state) {
  out_.send(kCoordinator, protocol::ScriptState{++last_number_, size_of(state)});
  sender_.emplace(kCoordinator, last_number_, std::vector{state}, core::kWindowBytes, out_);
}

void ScriptStateClient::take(const protocol::ChunksTaken& taken) {
  if (!sender_) return;
  sender_->take(taken, out_);
  if (sender_->is_done()) sender_.reset();
}

// ---- the optimizer's state ----

void ScriptStateClient::fetch_optimizer() {
  wants_optimizer_ = true;
  for (Shard& shard : shards_) shard = {{.count = shard.state.count}};
}

void ScriptStateClient::use_servers(std::span<const protocol::Shard> shards) {
  shards_.clear();
  for (const protocol::Shard& shard : shards) shards_.push_back({{.count = shard.count}});
}

void ScriptStateClient::link_changed(std::uint32_t server) {
  if (server < shards_.size()) shards_[server].request = 0;
}

void ScriptStateClient::ask_servers() {
  for (std::uint32_t s = 0; wants_optimizer_ && s < shards_.size(); ++s) {
    Shard& shard = shards_[s];
    if (shard.state.values || shard.request != 0 || !links_[s].is_up) continue;
    shard.request = ++last_number_;
    out_.send(server_node(s), protocol::FetchOptimizer{shard.request});
  }
}

void ScriptStateClient::take(std::uint32_t server, const protocol::ShardState& head,
                             const Payload& payload) {
  Shard& shard = shards_[server];
  if (shard.request == 0 || head.number != shard.request) return;
  shard = {{shard.state.count, payload}};
  const auto is_missing = [](const Shard& each) { return !each.state.values; };
  if (std::ranges::any_of(shards_, is_missing)) return;
  news_.optimizer = core::Checkpoint{.scalars = head.scalars};
  for (Shard& each : shards_)
    news_.optimizer->shards.push_back({each.state.count, std::exchange(each.state.values, {})});
  wants_optimizer_ = false;
}

}  // namespace paceline::parameter_server
