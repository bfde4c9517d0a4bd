#include "paceline/parameter_server/quantization/pull_encoder.h"

#include <algorithm>
#include <utility>

#include "paceline/base/random.h"
#include "paceline/parameter_server/quantization/pull_codec.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {
namespace {

Payload concatenate(std::span<const std::span<const float>> sections, BufferPool& pool,
                    processing::Processor& processor) {
  std::size_t size = 0;
  for (const auto section : sections) size += section.size_bytes();
  if (size == 0) return nullptr;
  const MutablePayload payload = pool.take(size);
  std::span<float> rest = floats(payload);
  for (const auto section : sections) {
    processing::copy(processor, section, rest.first(section.size()));
    rest = rest.subspan(section.size());
  }
  return payload;
}

}  // namespace

bool PullEncoder::quantizes(const protocol::Quantization& choice) const {
  return is_quantized(choice.compression.type) && !parts_.configure.parts.empty() &&
         !parts_.shard.dense().empty() &&
         std::ranges::count(choice.local_servers, parts_.server) == 0;
}

// A code needs all gradients at the same weights, so there the exact shard cannot replace the view.
bool PullEncoder::needs_snapshot(const protocol::Recipient& recipient) const {
  const protocol::Quantization& choice = recipient.quantization;
  return !quantizes(choice) || (choice.needs_exact && parts_.configure.coding.spec.empty());
}

Payload PullEncoder::encode(const protocol::Recipient& recipient, protocol::Parameters& head) {
  const protocol::Quantization& choice = recipient.quantization;
  if (quantizes(choice)) {
    head.format = {choice.needs_exact, choice.compression, parts_.process_id};
    if (!choice.has_exact_push) head.push_compression = choice.compression;
    head.push_has_feedback = !choice.is_synchronous;
  } else {
    forget(recipient.node);
  }
  if (needs_snapshot(recipient)) return parts_.shard.snapshot();

  Receiver& receiver = receivers_[recipient.node];
  if (receiver.incarnation != recipient.incarnation) receiver = {recipient.incarnation};
  View& view = choice.is_synchronous ? shared_ : receiver.own;
  advance(view, choice.compression, head.version);
  Payload payload = payload_for(receiver, view, head.format);
  receiver.own.history.clear();
  return payload;
}

bool PullEncoder::forget_undecodable(NodeId worker, std::uint64_t view) {
  const auto found = receivers_.find(worker);
  if (found == receivers_.end() || view <= found->second.last_whole) return false;
  receivers_.erase(found);
  return true;
}

void PullEncoder::advance(View& view, CompressionSpec compression, Version version) {
  if (view.compression == compression && view.version == version) return;
  const std::span<const float> weights = parts_.shard.dense();
  const PullCodec codec(compression, parts_.configure.parts, parts_.processor);
  const MutablePayload bytes = parts_.pool.take(codec.size());
  processing::relocate(parts_.processor, view.weights);
  const std::uint64_t seed = Rng(version).stream("pull", parts_.server).next();
  if (view.compression != compression ||
      !codec.encode_difference(seed, weights, view.weights.span(), bytes->bytes())) {
    view = {++last_number_, version, compression, parts_.processor.allocate(weights.size())};
    processing::copy(parts_.processor, weights, view.weights.span());
    return;
  }
  view.version = version;
  view.history.push_back({std::exchange(view.number, ++last_number_), bytes});
  // A straggler skips versions. It gets their differences while those are smaller than the view.
  if (view.history.size() > 1 && view.history.size() * codec.size() > weights.size_bytes())
    view.history.pop_front();
}

Payload PullEncoder::payload_for(Receiver& receiver, const View& view,
                                 protocol::PullFormat& format) {
  format.view = view.number;
  format.base = std::exchange(receiver.last_sent, view.number);
  auto missing = std::ranges::find(view.history, format.base, &Difference::base);
  if (view.history.end() - missing == 1 && !format.has_exact) return missing->bytes;

  std::vector<std::span<const float>> sections;
  if (format.has_exact) sections.push_back(parts_.shard.dense());
  if (missing == view.history.end() && format.base != view.number) {
    format.base = 0;
    receiver.last_whole = view.number;
    sections.push_back(view.weights.span());
  }
  for (; missing != view.history.end(); ++missing) sections.push_back(floats(missing->bytes));
  return concatenate(sections, parts_.pool, parts_.processor);
}

}  // namespace paceline::parameter_server
