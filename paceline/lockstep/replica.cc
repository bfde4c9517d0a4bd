#include "paceline/lockstep/replica.h"

#include <algorithm>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/core/agreement.h"
#include "paceline/protocol/validate.h"

namespace paceline::lockstep {
namespace {

constexpr std::string_view kReplicaPolicy = "split_batches";

std::uint64_t end_of(const protocol::Range& range) { return range.begin + range.count; }

}  // namespace

void remove(Ranges& set, protocol::Range range) {
  if (range.count == 0) return;
  const auto first = std::ranges::upper_bound(set, range.begin, {}, end_of);
  const auto last =
      std::ranges::lower_bound(first, set.end(), end_of(range), {}, &protocol::Range::begin);
  if (first == last) return;
  const std::uint64_t begin = first->begin;
  const std::uint64_t end = end_of(*(last - 1));
  auto at = set.erase(first, last);
  if (end > end_of(range)) at = set.insert(at, {end_of(range), end - end_of(range)});
  if (begin < range.begin) set.insert(at, {begin, range.begin - begin});
}

void add(Ranges& set, protocol::Range range) {
  if (range.count == 0) return;
  const auto first = std::ranges::lower_bound(set, range.begin, {}, end_of);
  const auto last =
      std::ranges::upper_bound(first, set.end(), end_of(range), {}, &protocol::Range::begin);
  if (first != last) {
    const std::uint64_t begin = std::min(range.begin, first->begin);
    range = {begin, std::max(end_of(range), end_of(*(last - 1))) - begin};
  }
  set.insert(set.erase(first, last), range);
}

std::uint64_t count_of(std::span<const protocol::Range> set) {
  std::uint64_t count = 0;
  for (const protocol::Range& range : set) count += range.count;
  return count;
}

Ranges gaps(std::span<const protocol::Range> set, std::uint64_t end) {
  Ranges found;
  add(found, {0, end});
  for (const protocol::Range& range : set) remove(found, range);
  return found;
}

std::uint64_t model_bytes_of(const protocol::Enroll& script) {
  return float_count(script.tensors) * sizeof(float);
}

core::Sender send_replica(NodeId to, std::uint64_t number, std::optional<std::uint64_t> load_round,
                          const Replica& replica, std::uint64_t window_bytes, core::Outbox& out) {
  out.send(to,
           protocol::ReplicaOffer{number, replica.position, size_of(replica.state), load_round,
                                  replica.essential_bytes, replica.base, replica.model != nullptr});
  return {to, number, {replica.model, replica.state}, window_bytes, out};
}

std::optional<IncomingReplica> IncomingReplica::accept(NodeId from,
                                                       const protocol::ReplicaOffer& offer,
                                                       std::uint64_t model_bytes,
                                                       BufferPool& pool) {
  if (offer.state_bytes > core::max_state_bytes(model_bytes / sizeof(float))) return std::nullopt;
  if (!offer.has_model && from == kCoordinator && (!offer.load_round || offer.base == 0))
    return std::nullopt;
  return IncomingReplica(
      offer, {from, offer.number, (offer.has_model ? model_bytes : 0) + offer.state_bytes, pool});
}

Replica IncomingReplica::replica() const {
  const Payload& both = receiver_.payload();
  const std::uint64_t model_bytes = size_of(both) - offer_.state_bytes;
  return {offer_.position, slice(both, 0, model_bytes),
          slice(both, model_bytes, offer_.state_bytes), offer_.essential_bytes, offer_.base};
}

nlohmann::json start_of(const protocol::Enroll& script) {
  nlohmann::json start = nlohmann::json::object();
  start["batching"] = parse_json_or_null(script.batching, kPeerJson);
  start["units"] = script.global_batch;
  const auto& [training, growth, first_step, step, epoch, lingers] = script.phase;
  start["phase"] = {{"training", training}, {"growth", growth}, {"first_step", first_step},
                    {"step", step},         {"epoch", epoch},   {"lingers", lingers}};
  return start;
}

// The files of a checkpoint count whole steps. `start` has the rest of the position.
core::Checkpoint to_checkpoint(const Replica& replica, const protocol::Enroll& script,
                               std::uint64_t seed) {
  const protocol::Position& position = replica.position;
  nlohmann::json backlog = nlohmann::json::array();
  for (const protocol::Range& range : gaps(position.trained, position.step * script.global_batch)) {
    backlog.push_back({range.begin, range.count});
  }
  nlohmann::json start = start_of(script);
  start.update({{"epoch", position.epoch},
                {"backlog", std::move(backlog)},
                {"has_optimizer", replica.has_optimizer},
                {"is_exact", position.is_exact}});
  Ranges steps;
  add(steps, {0, position.step});
  return {.shards = {{floats(replica.model).size(), replica.model}},
          .tensors = script.tensors,
          .start = start.dump(),
          .optimizer = replica.state,
          .seed = seed,
          .dataset_size = std::max<std::uint64_t>(script.epoch_steps, 1),
          .version = position.step,
          .samples = position.step,
          .settled = std::move(steps),
          .policy = std::string(kReplicaPolicy),
          .facts = core::facts_of(script.profile, script.untrained)};
}

bool holds_replica(const core::Checkpoint& checkpoint) {
  return checkpoint.policy == kReplicaPolicy;
}

Result<Replica> from_checkpoint(const core::Checkpoint& checkpoint,
                                const protocol::Enroll& script) {
  if (!holds_replica(checkpoint)) {
    return invalid("the checkpoint comes from the parameter server", "add --sync POLICY");
  }
  const auto start = parse_json_or_null(checkpoint.start, kLocalJson);
  const auto has = [&](const char* key) { return start.is_object() && start.contains(key); };
  const auto damaged = fail(Code::Corruption, "the checkpoint does not say where the run stands",
                            "resume from another one, or load its weights in the script");
  const auto keys = {"epoch", "units", "backlog", "is_exact", "phase", "has_optimizer"};
  if (!std::ranges::all_of(keys, has)) return damaged;
  if (!start["epoch"].is_number_unsigned() || checkpoint.version > protocol::kMaxSteps) {
    return damaged;
  }
  if (start["units"] != script.global_batch) {
    return invalid(cat("its batches have ", script.global_batch,
                       " samples, and those of the checkpoint ", start["units"].dump()),
                   "resume with the batch size that the run began with");
  }
  const std::uint64_t epoch_steps = std::max<std::uint64_t>(script.epoch_steps, 1);
  if (auto ok = fits(checkpoint, script.tensors, epoch_steps); !ok) return fail(ok.error());
  Replica replica{.position = {.step = checkpoint.version,
                               .epoch = start["epoch"].get<std::uint64_t>(),
                               .is_exact = start["is_exact"] == true,
                               .weights = 1,
                               .optimizer = 1},
                  .state = checkpoint.optimizer,
                  .has_optimizer = start["has_optimizer"] == true};
  add(replica.position.trained, {0, checkpoint.version * script.global_batch});
  for (const auto& backlog : start["backlog"]) {
    const auto is_position = [](const auto& value) {
      return value.is_number_unsigned() && value <= protocol::kMaxSamples;
    };
    if (!backlog.is_array() || backlog.size() != 2 || !std::ranges::all_of(backlog, is_position)) {
      return damaged;
    }
    remove(replica.position.trained,
           {backlog[0].get<std::uint64_t>(), backlog[1].get<std::uint64_t>()});
  }
  // The checkpoint's own payload may map a file, and part_of() would copy it to memory.
  const std::uint64_t bytes = model_bytes_of(script);
  const bool is_in_order =
      size_of(checkpoint.shards.front().values) == bytes &&
      std::ranges::equal(checkpoint.tensors, script.tensors, {}, &Tensor::name, &Tensor::name);
  replica.model = is_in_order ? checkpoint.shards.front().values
                              : part_of(checkpoint, script.tensors, 0, bytes / sizeof(float), {});
  return replica;
}

}  // namespace paceline::lockstep
