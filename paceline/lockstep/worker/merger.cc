#include "paceline/lockstep/worker/merger.h"

#include <algorithm>
#include <utility>

namespace paceline::lockstep {
namespace {

using Task = MergeTask::Kind;

constexpr std::size_t kExtraMissedBytes = 64U << 20U;
constexpr std::size_t kMissedBucketBytes = 256;  // without its payload

// The first bucket says what the mean consists of.
std::vector<MergeTask::Term> terms_of(std::span<const MergeBucket> buckets) {
  std::vector<MergeTask::Term> terms;
  for (std::size_t i = 0; !buckets.empty() && i < buckets.front().mean.size(); ++i) {
    const Summand& first = buckets.front().mean[i];
    Delta delta{first.groups};
    for (const auto& [format, mean] : buckets) {
      const bool agrees = i < mean.size() && mean[i].groups == first.groups;
      delta.buckets.emplace_back(format, agrees ? mean[i].body : nullptr);
    }
    terms.push_back({std::make_shared<Delta>(std::move(delta)), first.share});
  }
  return terms;
}

bool shares_memory(const Delta& a, const Delta& b) {
  const auto address = [](const auto& bucket) {
    return bucket.second ? bucket.second->bytes().data() : nullptr;
  };
  return a.groups == b.groups && std::ranges::equal(a.buckets, b.buckets, {}, address, address);
}

}  // namespace

void Merger::reset(std::uint64_t id) {
  id_ = id;
  residual = Residual::Flushed;
  tasks_.clear();
  unsent_.reset();
  missed_.clear();
  missed_bytes_ = 0;
}

void Merger::adopt(std::uint64_t id) {
  id_ = id;
  residual = Residual::Flushed;
  unsent_.reset();
  tasks_.push_back({id == 0 ? Task::AdoptOrigin : Task::Adopt});
}

// A forwarded mean has the worker's own message, which then crosses to a device only once.
void Merger::apply(std::span<const MergeBucket> buckets, std::shared_ptr<const Delta> sent,
                   std::uint64_t id) {
  id_ = id;
  std::vector<MergeTask::Term>& terms = tasks_.emplace_back().terms = terms_of(buckets);
  if (!sent) return;
  const auto own = std::ranges::find_if(
      terms, [&](const MergeTask::Term& term) { return shares_memory(*term.delta, *sent); });
  if (own != terms.end()) {
    own->to_weights = -1;
  } else {
    terms.push_back({std::move(sent), 0, -1});
  }
}

bool Merger::take(const protocol::Merged& merged, const Payload& mean) {
  if (id_ == 0 || merged.from != id_) return true;
  if (!fits(merged.format, mean)) return false;
  if (merged.format.begin == 0) missed_.clear();
  if (merged.format.begin > 0 && missed_.empty()) return true;
  missed_.push_back({merged.format, summands_of(merged.format, mean)});
  missed_bytes_ += kMissedBucketBytes + size_of(mean);
  if (missed_bytes_ > layout_.size() * sizeof(float) + kExtraMissedBytes) {
    id_ = 0;
  } else if (merged.to != 0) {
    tasks_.push_back({Task::MoveBase, terms_of(std::exchange(missed_, {}))});
    id_ = merged.to;
  }
  return true;
}

// Returns the last queued merge, or a new one if it cannot take more work. Only calls of the script
// lead here, so the script cannot be running the task that the caller changes.
MergeTask& Merger::last_pass() {
  const bool is_open = has_tasks() && tasks_.back().kind == Task::Merge && !tasks_.back().out;
  return is_open ? tasks_.back() : tasks_.emplace_back();
}

std::shared_ptr<DeltaWriter> Merger::encode(const Layout& sliced, Encoding encoding) {
  return last_pass().out = std::make_shared<DeltaWriter>(sliced, encoding, pool_);
}

void Merger::load_base(bool keeps_unsent) {
  if (keeps_unsent) {
    const std::shared_ptr<DeltaWriter> writer = encode(layout_, {Compression::Sparse, HUGE_VAL});
    unsent_ = {writer, &writer->delta()};
  }
  tasks_.push_back({Task::LoadBase});
}

bool Merger::return_unsent() {
  if (!unsent_) return false;
  last_pass().terms.push_back({std::exchange(unsent_, nullptr), 0, 1});
  return true;
}

void Merger::end_task(std::uint64_t hash) {
  if (task().kind == Task::AdoptOrigin) id_ = hash;
  tasks_.pop_front();
  if (tasks_.empty()) missed_bytes_ = 0;
}

}  // namespace paceline::lockstep
