#include "paceline/core/worker/kept_model.h"

#include <algorithm>
#include <utility>

#include "paceline/algo/compression/compressor.h"
#include "paceline/core/shards.h"

namespace paceline::core {
namespace {

constexpr std::size_t kMaxMilestones = 16;  // servers may be that far apart

}  // namespace

KeptModel::KeptModel(std::vector<Tensor> tensors, std::uint64_t dataset_size, std::string inputs)
    : tensors_(std::move(tensors)), dataset_size_(dataset_size), inputs_(std::move(inputs)) {}

void KeptModel::note(const Received& received) {
  if (const auto* welcome = std::get_if<protocol::Welcome>(&received.message)) {
    if (welcome->incarnation == welcome_.incarnation) return;
    welcome_ = *welcome;
    std::ranges::sort(welcome_.shards, {}, &protocol::Shard::server);
    parts_.assign(welcome_.shards.size(), {});
    milestones_.clear();
  } else if (const auto* milestone = std::get_if<protocol::CommitMarker>(&received.message)) {
    milestones_[milestone->version] = *milestone;
    if (milestones_.size() > kMaxMilestones) milestones_.erase(milestones_.begin());
  } else if (const auto* parameters = std::get_if<protocol::Parameters>(&received.message)) {
    const bool is_ours = received.from.role == Role::Server && received.from.index < parts_.size();
    if (!is_ours || parameters->incarnation != welcome_.incarnation) return;
    parts_[received.from.index] = {parameters->version, received.payload};
  } else {
    return;
  }
  if (parts_.empty()) return;
  const Version version = parts_.front().version;
  const auto milestone = milestones_.find(version);
  const bool is_whole = std::ranges::all_of(
      parts_, [&](const Part& part) { return part.parameters && part.version == version; });
  if (is_whole && milestone != milestones_.end()) kept_ = {welcome_, milestone->second, parts_};
}

std::optional<Checkpoint> KeptModel::checkpoint() const {
  if (!kept_) return std::nullopt;
  const protocol::RunProgress& standing = kept_->milestone.standing;
  Checkpoint checkpoint{.tensors = tensors_,
                        .inputs = inputs_,
                        .start = kept_->welcome.start,
                        .seed = kept_->welcome.seed,
                        .dataset_size = dataset_size_,
                        .version = kept_->milestone.version,
                        .samples = standing.samples,
                        .samples_skipped = standing.samples_skipped,
                        .settled = standing.settled,
                        .local_steps = kept_->milestone.local_steps,
                        .policy_state = standing.policy};
  for (std::size_t s = 0; s < kept_->parts.size(); ++s) {
    const protocol::Shard& shard = kept_->welcome.shards[s];
    const auto compressor = compression::make_compressor(
        compression::parameters_beside(kept_->welcome.compression), shard.count,
        matrices_in(tensors_, shard.begin, shard.begin + shard.count));
    const Payload& compressed = kept_->parts[s].parameters;
    if (size_of(compressed) != compressor->size()) return std::nullopt;
    const MutablePayload numbers = HeapPool().take(shard.count * sizeof(float));
    compressor->decompress(compressed->bytes(), 0, floats(numbers));
    checkpoint.shards.push_back({shard.count, numbers});
  }
  return checkpoint;
}

}  // namespace paceline::core
