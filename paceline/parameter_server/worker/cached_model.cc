#include "paceline/parameter_server/worker/cached_model.h"

#include <algorithm>
#include <utility>

#include "paceline/core/agreement.h"
#include "paceline/core/verdict.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {
namespace {

constexpr std::size_t kMaxMarkers = 16;  // Maximum number of versions that servers may be apart.

}  // namespace

void CachedModel::note(const core::Received& received) {
  if (received.from != kCoordinator) return;
  if (const auto* welcome = std::get_if<protocol::Welcome>(&received.message)) {
    if (welcome->incarnation == welcome_.incarnation) return;
    welcome_ = *welcome;
    last_step_.reset();
    markers_.clear();
  } else if (const auto* marker = std::get_if<protocol::CommitMarker>(&received.message)) {
    markers_[marker->version] = *marker;
    if (markers_.size() > kMaxMarkers) markers_.erase(markers_.begin());
    reasons_until_ = marker->version;
    cache_if_marked();
  } else if (const auto* finding = std::get_if<protocol::Finding>(&received.message)) {
    note(*finding);
  }
}

// Each new coordinator sends all reasons again.
void CachedModel::note(const protocol::Finding& finding) {
  using Effect = protocol::Finding::Effect;
  const core::Difference reason{finding.kind, finding.text};
  std::vector<core::Difference>& edits = reasons_.edits;
  if (finding.effect == Effect::Difference) {
    core::add_reason(reasons_.pushes.differences, reason);
  } else if (finding.effect == Effect::Unchecked) {
    core::add_reason(reasons_.pushes.unchecked, reason);
  } else if (edits.size() < core::kMaxFindings && std::ranges::count(edits, reason) == 0) {
    edits.push_back(reason);
  }
}

// The servers may have trained on after this worker had lost the coordinator.
void CachedModel::add_reasons(core::Checkpoint& checkpoint) const {
  core::RunStats reasons = reasons_;
  if (checkpoint.version > reasons_until_) {
    core::add_reason(reasons.pushes.unchecked,
                     {"checkpoint", "the checkpoint does not say how its last steps were trained"});
  }
  core::record_reasons(reasons, checkpoint);
}

void CachedModel::note(const core::Compute& step) {
  if (!step.tables.empty()) cached_.reset();
  last_step_.reset();
  const Version version = step.heads.front().version;
  const auto fits = [&](const protocol::Parameters& head) {
    return head.incarnation == welcome_.incarnation && head.version == version;
  };
  if (step.heads.size() != welcome_.shards.size() || !std::ranges::all_of(step.heads, fits)) return;
  last_step_ = {version, step.exact_parameters.empty() ? step.parameters : step.exact_parameters};
  cache_if_marked();
}

void CachedModel::cache_if_marked() {
  if (!last_step_ || !markers_.contains(last_step_->version)) return;
  cached_ = {welcome_, markers_.at(last_step_->version), last_step_->dense};
}

Payload CachedModel::shard(std::size_t server) const {
  return tables_.whole_shard(static_cast<std::uint32_t>(server), cached_->dense[server]);
}

Payload CachedModel::on_host(Payload values) const {
  HeapPool pool;
  return processing::download(processor_, std::move(values), pool);
}

std::optional<protocol::CommitMarker> CachedModel::marker() const {
  return cached_ ? std::optional(cached_->marker) : std::nullopt;
}

Payload CachedModel::piece(const protocol::FetchWeights& wanted) const {
  constexpr std::uint64_t kPieceBytes = 1U << 20U;
  if (!cached_ || cached_->marker.version != wanted.version) return nullptr;
  std::uint64_t offset = wanted.offset;
  for (std::size_t s = 0; s < cached_->dense.size(); ++s) {
    const Payload values = shard(s);
    const std::uint64_t size = size_of(values);
    if (offset < size) return on_host(slice(values, offset, std::min(kPieceBytes, size - offset)));
    offset -= size;
  }
  return nullptr;
}

std::optional<core::Checkpoint> CachedModel::checkpoint() const {
  if (!cached_) return std::nullopt;
  const protocol::RunProgress& progress = cached_->marker.progress;
  core::Checkpoint checkpoint{.tensors = trainer_.tensors,
                              .inputs = trainer_.inputs,
                              .start = cached_->welcome.start,
                              .seed = cached_->welcome.seed,
                              .dataset_size = trainer_.dataset_size,
                              .version = cached_->marker.version,
                              .samples = progress.samples,
                              .samples_skipped = progress.samples_skipped,
                              .settled = progress.settled,
                              .policy_state = progress.policy,
                              .facts = core::facts_of(trainer_.profile, trainer_.untrained),
                              .optimizer_lag = progress.samples};
  for (std::size_t s = 0; s < cached_->dense.size(); ++s) {
    const Payload values = on_host(shard(s));
    checkpoint.shards.push_back({floats(values).size(), values});
  }
  if (!core::check_finite(checkpoint)) return std::nullopt;
  return checkpoint;
}

}  // namespace paceline::parameter_server
