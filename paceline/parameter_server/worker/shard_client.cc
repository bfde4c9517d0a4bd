#include "paceline/parameter_server/worker/shard_client.h"

#include <algorithm>
#include <utility>

#include "paceline/parameter_server/shards.h"

namespace paceline::parameter_server {

void ServerLinks::connect(std::span<const protocol::Shard> shards, core::Outbox& out) {
  for (std::size_t s = shards.size(); s < links_.size(); ++s) {
    out.emit(core::Disconnect{server_node(static_cast<std::uint32_t>(s))});
  }
  links_.resize(shards.size());
  for (std::uint32_t s = 0; s < size(); ++s) {
    const std::string& address = shards[s].address;
    // A link follows its server to another host, so it may be up although the address is new.
    const bool stays = links_[s].is_up && links_[s].address == address;
    links_[s] = {address, links_[s].is_up, out.now()};
    if (!stays) out.emit(core::Connect{server_node(s), address});
  }
}

void ServerLinks::connect_early(std::uint32_t servers, core::Outbox& out) {
  links_.resize(servers);
  for (std::uint32_t s = 0; s < servers; ++s) out.emit(core::Connect{server_node(s), {}});
}

bool ServerLinks::set(NodeId node, bool is_up, Time now) {
  if (node.role != Role::Server || node.index >= size()) return false;
  Link& link = links_[node.index];
  if (!link.is_up && !is_up) return false;
  link.is_up = is_up;
  link.since = now;
  return true;
}

void ServerLinks::forgive(Time now) {
  for (Link& link : links_) link.since = now;
}

Status check_shards(std::span<const protocol::Shard> shards, std::span<const Tensor> tensors) {
  const std::uint64_t floats = float_count(tensors);
  std::size_t fitting = 0;
  std::uint64_t end = 0;
  for (const protocol::Shard& shard : shards) {
    if (shard.server != fitting || shard.begin != end || shard.count > floats - end) break;
    if (row_start(tensors, shard.begin) != shard.begin) break;
    end += shard.count;
    ++fitting;
  }
  if (fitting == shards.size() && end == floats) return {};
  return invalid("the coordinator's shards do not fit the model");
}

ShardClient::ShardClient(core::Outbox& out, ServerLinks& links, Incarnation incarnation,
                         std::span<const protocol::Shard> shards, std::span<const Tensor> tensors)
    : out_(out), links_(links), incarnation_(incarnation) {
  shards_.reserve(shards.size());
  for (const protocol::Shard& shard : shards)
    shards_.push_back({shard.count, dense_count_in(tensors, shard.begin, shard.count)});
}

// ---- first parameters ----

// These buffers are needed once, so no pool should keep their memory.
void ShardClient::initialise(std::size_t vectors, const std::vector<float>& scalars,
                             const std::string& fingerprint) {
  const auto is_sending = [](const Shard& shard) { return shard.initial != nullptr; };
  if (std::ranges::any_of(shards_, is_sending)) return;
  if (std::ranges::all_of(shards_, &Shard::is_initialised)) return;
  initialise_ = {.scalars = scalars, .fingerprint = fingerprint};
  core::MakeInitial initial;
  HeapPool pool;
  for (Shard& shard : shards_) {
    shard.initial =
        initial.parameters.emplace_back(pool.take((1 + vectors) * shard.count * sizeof(float)));
  }
  out_.emit(std::move(initial));
  for (std::uint32_t s = 0; s < shards_.size(); ++s) {
    if (links_[s].is_up) send_lost(s, std::nullopt);
  }
}

void ShardClient::initialised(std::uint32_t server) {
  shards_[server].initial = nullptr;
  shards_[server].is_initialised = true;
}

bool ShardClient::is_prepared() const {
  for (std::uint32_t s = 0; s < shards_.size(); ++s) {
    if (!links_[s].is_up || shards_[s].initial) return false;
  }
  return true;
}

// ---- parameters ----

// A server sends them only when every server has dealt with this worker's last push.
bool ShardClient::take(std::uint32_t server, const protocol::Parameters& head,
                       const Payload& payload) {
  Shard& shard = shards_[server];
  if (shard.parameters || !payload || size_of(payload) != shard.dense_count * sizeof(float))
    return false;
  shard.parameters = payload;
  shard.head = head;
  forget_push();
  return true;
}

bool ShardClient::has_parameters() const {
  return std::ranges::all_of(shards_, [](const Shard& shard) { return !!shard.parameters; });
}

void ShardClient::move_parameters_to(core::Compute& compute) {
  compute.parameters.reserve(shards_.size());
  compute.heads.reserve(shards_.size());
  for (Shard& shard : shards_) {
    compute.parameters.push_back(std::exchange(shard.parameters, nullptr));
    compute.heads.push_back(shard.head);
  }
}

void ShardClient::forget_parameters() {
  for (Shard& shard : shards_) shard.parameters = nullptr;
}

// ---- the last push ----

void ShardClient::push(protocol::Push head, std::vector<core::PushPart> parts) {
  push_ = std::move(head);
  parts.resize(shards_.size());
  plain_bytes_ = 0;
  for (std::uint32_t s = 0; s < shards_.size(); ++s) {
    plain_bytes_ += shards_[s].dense_count * sizeof(float) + parts[s].row_bytes;
    shards_[s].part = std::move(parts[s]);
    send_push(s);
  }
}

void ShardClient::send_push(std::uint32_t server) {
  if (!links_[server].is_up) return;  // The worker asks about it when the link is back.
  const core::PushPart& part = *shards_[server].part;
  protocol::Push head = push_;
  head.mixing = part.mixing;
  head.compression = part.compression;
  head.row_bytes = part.row_bytes;
  pushed_bytes_ += size_of(part.payload);
  out_.send(server_node(server), std::move(head), part.payload);
}

bool ShardClient::lacks(std::uint32_t server, const PushId& push) const {
  return shards_[server].part && is_last_push(push);
}

void ShardClient::forget_push() {
  for (Shard& shard : shards_) shard.part.reset();
}

bool ShardClient::holds_push() const {
  return std::ranges::any_of(shards_, [](const Shard& shard) { return shard.part.has_value(); });
}

void ShardClient::take(std::uint32_t server, const protocol::Extend& question) {
  shards_[server].question = question;
}

std::optional<core::ComputeMore> ShardClient::next_question() {
  for (std::uint32_t s = 0; s < shards_.size(); ++s) {
    std::optional<protocol::Extend>& question = shards_[s].question;
    if (!question || !is_last_push(question->push)) continue;
    return core::ComputeMore{s, *std::exchange(question, std::nullopt)};
  }
  return std::nullopt;
}

void ShardClient::answer(const core::MoreComputed& computed) {
  pushed_bytes_ += size_of(computed.payload);
  out_.send(server_node(computed.server), computed.answer, computed.payload);
}

// ---- repetition ----

// On a link that was up all along, a payload may still be on its way. A link keeps its order, so
// only what is still missing when a Ping is answered was lost.
void ShardClient::ask_again(std::uint32_t server, bool is_link_new, std::optional<Step> awaited) {
  Shard& shard = shards_[server];
  if (!links_[server].is_up) return;
  if (shard.part) out_.send(server_node(server), protocol::PushQuery{push_.push});
  if (is_link_new) return send_lost(server, awaited);
  if (shard.initial || (awaited && !shard.parameters)) {
    out_.send(server_node(server), protocol::Ping{shard.ping = links_.next_ping()});
  }
}

void ShardClient::take(std::uint32_t server, const protocol::Pong& pong,
                       std::optional<Step> awaited) {
  if (pong.number == shards_[server].ping) send_lost(server, awaited);
}

void ShardClient::send_lost(std::uint32_t server, std::optional<Step> awaited) {
  const Shard& shard = shards_[server];
  const NodeId node = server_node(server);
  if (shard.initial) out_.send(node, initialise_, shard.initial);
  if (awaited && !shard.parameters) out_.send(node, protocol::Pull{incarnation_, *awaited});
}

void ShardClient::report_traffic(protocol::Progress& progress) {
  progress.pushed_bytes = std::exchange(pushed_bytes_, 0);
  if (progress.pushed_bytes > 0) progress.plain_bytes += plain_bytes_;
  for (const Shard& shard : shards_)
    progress.ranks.insert(progress.ranks.end(), shard.head.ranks.begin(), shard.head.ranks.end());
}

}  // namespace paceline::parameter_server
