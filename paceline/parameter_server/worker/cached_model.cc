#include "paceline/parameter_server/worker/cached_model.h"

#include <algorithm>
#include <utility>

namespace paceline::core::ps {
namespace {

constexpr std::size_t kMaxMarkers = 16;  // Maximum number of versions that servers may be apart.

}  // namespace

CachedModel::CachedModel(std::vector<Tensor> tensors, std::uint64_t dataset_size,
                         std::string inputs, std::vector<protocol::Fact> facts)
    : tensors_(std::move(tensors)),
      dataset_size_(dataset_size),
      inputs_(std::move(inputs)),
      facts_(std::move(facts)) {}

void CachedModel::note(const Received& received) {
  const bool is_shard = std::holds_alternative<protocol::Parameters>(received.message);
  if (!is_shard && received.from != kCoordinator) return;
  if (const auto* welcome = std::get_if<protocol::Welcome>(&received.message)) {
    if (welcome->incarnation == welcome_.incarnation) return;
    welcome_ = *welcome;
    std::ranges::sort(welcome_.shards, {}, &protocol::Shard::server);
    parts_.assign(welcome_.shards.size(), {});
    markers_.clear();
  } else if (const auto* marker = std::get_if<protocol::CommitMarker>(&received.message)) {
    markers_[marker->version] = *marker;
    if (markers_.size() > kMaxMarkers) markers_.erase(markers_.begin());
  } else if (const auto* parameters = std::get_if<protocol::Parameters>(&received.message)) {
    const bool is_ours = received.from.role == Role::Server && received.from.index < parts_.size();
    if (!is_ours || parameters->incarnation != welcome_.incarnation) return;
    parts_[received.from.index] = {parameters->version, received.payload};
  } else {
    return;
  }
  if (parts_.empty()) return;
  const Version version = parts_.front().version;
  const auto marker = markers_.find(version);
  const bool is_whole = std::ranges::all_of(
      parts_, [&](const Part& part) { return part.parameters && part.version == version; });
  if (is_whole && marker != markers_.end()) cached_ = {welcome_, marker->second, parts_};
}

std::optional<protocol::CommitMarker> CachedModel::marker() const {
  return cached_ ? std::optional(cached_->marker) : std::nullopt;
}

Payload CachedModel::piece(const protocol::FetchWeights& wanted) const {
  constexpr std::uint64_t kPieceBytes = 1U << 20U;
  if (!cached_ || cached_->marker.version != wanted.version) return nullptr;
  std::uint64_t offset = wanted.offset;
  for (const Part& part : cached_->parts) {
    const std::uint64_t size = size_of(part.parameters);
    if (offset < size) return slice(part.parameters, offset, std::min(kPieceBytes, size - offset));
    offset -= size;
  }
  return nullptr;
}

std::optional<Checkpoint> CachedModel::checkpoint() const {
  if (!cached_) return std::nullopt;
  const protocol::RunProgress& progress = cached_->marker.progress;
  Checkpoint checkpoint{.tensors = tensors_,
                        .inputs = inputs_,
                        .start = cached_->welcome.start,
                        .seed = cached_->welcome.seed,
                        .dataset_size = dataset_size_,
                        .version = cached_->marker.version,
                        .samples = progress.samples,
                        .samples_skipped = progress.samples_skipped,
                        .settled = progress.settled,
                        .policy_state = progress.policy,
                        .facts = facts_,
                        .optimizer_lag = progress.samples};
  for (std::size_t s = 0; s < cached_->parts.size(); ++s) {
    const protocol::Shard& shard = cached_->welcome.shards[s];
    const Payload& parameters = cached_->parts[s].parameters;
    if (size_of(parameters) != shard.count * sizeof(float)) return std::nullopt;
    checkpoint.shards.push_back({shard.count, parameters});
  }
  if (!check_finite(checkpoint)) return std::nullopt;
  return checkpoint;
}

}  // namespace paceline::core::ps
