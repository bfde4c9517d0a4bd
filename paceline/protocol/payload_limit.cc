#include "paceline/protocol/payload_limit.h"

#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "paceline/protocol/codec.h"
#include "paceline/protocol/reflect.h"

namespace paceline::protocol {
namespace {

// Bytes that each message with a payload may have, whatever the model.
constexpr std::uint64_t kAnyModelBytes = 64U << 20U;

// Returns how many more bytes each float of the model allows, or null if T has no payload.
template <typename T>
constexpr std::optional<std::uint64_t> bytes_per_float() {
  if (kIsOneOf<T, Probe, Chunk, Merged, Decisions, SharedEvaluation, PushBucket>) return 0;
  // These hold the parameters and up to seven vectors of an optimizer, or a code word.
  if (kIsOneOf<T, Initialise, Parameters, ShardState, Push, Extension, Bucket, Mean>) return 32;
  if (kIsOneOf<T, Evaluated>) return sizeof(float);
  return std::nullopt;
}

template <std::size_t... Index>
constexpr auto bytes_per_float_by_type(std::index_sequence<Index...>) {
  return std::array{bytes_per_float<std::variant_alternative_t<Index, MessageVariant>>()...};
}

}  // namespace

std::uint64_t max_payload_bytes(std::uint32_t type, const Limits& limits,
                                std::uint64_t model_floats) {
  static constexpr auto kTable = bytes_per_float_by_type(std::make_index_sequence<kTypes>());
  if (type == 0 || type > kTypes) return 0;
  const std::optional<std::uint64_t> factor = kTable[type - 1];
  if (!factor) return 0;
  const std::uint64_t floats = model_floats == 0 ? kMaxFloats : model_floats;
  return std::min(limits.payload_bytes, kAnyModelBytes + *factor * floats);
}

void ModelSize::raise_to(std::uint64_t floats) {
  floats_ = std::max(floats_, std::min(floats, kMaxFloats));
}

void ModelSize::note_sent(NodeId to, const Message& message) {
  if (const auto* join = std::get_if<Join>(&message)) raise_to(join->parameter_count);
  if (const auto* enroll = std::get_if<Enroll>(&message)) raise_to(float_count(enroll->tensors));
  if (const auto* welcome = std::get_if<Welcome>(&message)) {
    for (const Shard& shard : welcome->shards) raise_to(shard.begin + shard.count);
  }
  if (std::holds_alternative<Assign>(message)) {
    if (const auto claim = claimed_.extract(to)) raise_to(claim.mapped());
  }
}

void ModelSize::note_received(NodeId from, const Message& message) {
  if (const auto* enroll = std::get_if<Enroll>(&message))
    claimed_[from] = float_count(enroll->tensors);
  const auto* configure = std::get_if<Configure>(&message);
  if (configure != nullptr && from == kCoordinator) raise_to(configure->count);
}

}  // namespace paceline::protocol
