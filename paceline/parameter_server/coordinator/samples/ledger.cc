#include "paceline/parameter_server/coordinator/samples/ledger.h"

#include <algorithm>

#include "paceline/base/check.h"

namespace paceline::parameter_server {

Ledger::Returned::const_iterator Ledger::returned_for(WorkerId worker, bool others) const {
  return std::ranges::find_if(
      returned_, [&](const auto& each) { return !others || each.second.failed != worker; });
}

bool Ledger::has_free_for(WorkerId worker, bool others) const {
  return next_ < samples_ || returned_for(worker, others) != returned_.end();
}

Batch Ledger::peek(WorkerId worker, bool others) const {
  const auto found = returned_for(worker, others);
  return found == returned_.end() ? Batch{next_, samples_ - next_} : found->second;
}

std::optional<Batch> Ledger::lease(WorkerId worker, std::uint64_t size, std::uint64_t whole,
                                   bool others) {
  if (!has_free_for(worker, others)) return std::nullopt;
  if (plan_left_ == 0) {
    ++superstep_;
    planned_ = plan_left_ = whole;
  }
  Batch batch = peek(worker, others);
  batch.count = std::min(size, batch.count);
  take_out({batch.begin, batch.count});
  batch.planned = planned_;
  batch.superstep = superstep_;
  plan_left_ -= std::min(plan_left_, batch.count);
  return batch;
}

std::vector<Batch> Ledger::free_between(std::uint64_t begin, std::uint64_t end) const {
  std::vector<Batch> runs;
  const auto add = [&](const Batch& free) {
    const std::uint64_t first = std::max(begin, free.begin);
    const std::uint64_t last = std::min(end, free.begin + free.count);
    if (first >= last) return;
    if (runs.empty() || runs.back().begin + runs.back().count < first) runs.push_back({first});
    runs.back().count += last - first;
    if (free.failed) runs.back().failed = free.failed;
  };
  for (const auto& [position, free] : returned_) add(free);
  add({next_, samples_ - next_});
  return runs;
}

Batch Ledger::lease(protocol::Range samples, std::uint64_t whole) {
  const std::vector<Batch> free = free_between(samples.begin, samples.begin + samples.count);
  const bool is_leased = !free.empty() && take_out(samples);
  PACELINE_CHECK(is_leased, "only free samples are leased");
  return {samples.begin, samples.count, whole, ++superstep_, free.front().failed};
}

void Ledger::skip(protocol::Range samples) {
  end_lease(lease(samples, 0));
  skipped_ += samples.count;
  settle(samples.begin, samples.count);
}

void Ledger::put_back(const Batch& batch) {
  if (batch.count == 0) return;
  returned_.emplace(batch.begin, batch);
  returned_count_ += batch.count;
}

void Ledger::end_lease(const Batch& batch) {
  PACELINE_CHECK(batch.count <= leased_, "only what is leased comes back");
  leased_ -= batch.count;
}

void Ledger::give_back(const Batch& batch) {
  end_lease(batch);
  if (batch.superstep == superstep_) plan_left_ += batch.count;  // Its superstep still needs it.
  put_back(batch);
}

void Ledger::applied(const Batch& batch) {
  end_lease(batch);
  applied_ += batch.count;
  settle(batch.begin, batch.count);
}

bool Ledger::failed(const Batch& batch, WorkerId worker) {
  end_lease(batch);
  if (batch.failed) {
    skipped_ += batch.count;
    settle(batch.begin, batch.count);
    return true;
  }
  Batch again = batch;
  again.failed = worker;
  put_back(again);
  return false;
}

std::uint64_t Ledger::first_open() const {
  return settled_.empty() || settled_.front().begin > 0 ? 0 : settled_.front().count;
}

std::uint64_t Ledger::open_before(std::uint64_t end) const {
  std::uint64_t open = std::min(end, samples_);
  for (const protocol::Range& range : settled_) {
    if (range.begin < end) open -= std::min(range.count, end - range.begin);
  }
  return open;
}

bool Ledger::is_settled(const Batch& batch) const {
  const auto next = std::ranges::upper_bound(settled_, batch.begin, {}, &protocol::Range::begin);
  return next != settled_.begin() && next[-1].begin + next[-1].count >= batch.begin + batch.count;
}

// ---- checkpoints ----

void Ledger::settle(std::uint64_t begin, std::uint64_t count) {
  if (count == 0) return;
  const auto next = std::ranges::lower_bound(settled_, begin, {}, &protocol::Range::begin);
  const bool has_next = next != settled_.end();
  PACELINE_CHECK(!has_next || next->begin >= begin + count, "a sample is settled once");
  const bool touches_next = has_next && next->begin == begin + count;
  if (next != settled_.begin() && next[-1].begin + next[-1].count == begin) {
    next[-1].count += count + (touches_next ? next->count : 0);
    if (touches_next) settled_.erase(next);
  } else if (touches_next) {
    *next = {begin, count + next->count};
  } else {
    settled_.insert(next, {begin, count});
  }
}

void Ledger::extend(const Epochs& epochs) {
  const std::uint64_t rest = epochs.size - epochs.index_of(samples_);
  samples_ += epochs.last > samples_ ? std::min(rest, epochs.last - samples_) : rest;
}

bool Ledger::is_at_stop(const Epochs& epochs) const {
  const std::uint64_t settled = applied_ + skipped_;
  return settled > 0 && epochs.size > 0 &&
         (epochs.index_of(settled) == 0 || settled == epochs.last);
}

protocol::RunProgress Ledger::progress(const protocol::PolicyState& policy) const {
  return {.samples = applied_, .samples_skipped = skipped_, .settled = settled_, .policy = policy};
}

void Ledger::restore(const protocol::RunProgress& progress, const Epochs& epochs,
                     std::uint64_t unit) {
  PACELINE_CHECK(next_ == 0, "nothing is leased yet");
  unit_ = unit;
  samples_ *= unit;
  for (const protocol::Range& range : progress.settled) {
    settle(range.begin, range.count);
    put_back({.begin = next_, .count = range.begin - next_});
    next_ = range.begin + range.count;
    applied_ += range.count;
  }
  skipped_ = progress.samples_skipped;
  applied_ -= skipped_;
  if (epochs.size > 0) {
    samples_ = next_ - std::min(next_, epochs.index_of(next_));
    while (samples_ < next_ || is_done()) extend(epochs);
  }
  samples_ = std::max(samples_, next_);
}

// ---- after another coordinator ----

bool Ledger::take_out(protocol::Range range) {
  const std::uint64_t end = range.begin + range.count;
  if (end > samples_) return false;
  if (end > next_) put_back({.begin = next_, .count = end - next_});
  next_ = std::max(next_, end);
  for (std::uint64_t at = range.begin; at < end;) {
    auto found = returned_.upper_bound(at);
    if (found == returned_.begin()) return false;
    const Batch free = (--found)->second;
    const std::uint64_t free_end = free.begin + free.count;
    if (free_end <= at) return false;
    returned_.erase(found);
    returned_count_ -= free.count;
    put_back({.begin = free.begin, .count = at - free.begin, .failed = free.failed});
    at = std::min(end, free_end);
    put_back({.begin = at, .count = free_end - at, .failed = free.failed});
  }
  leased_ += range.count;
  return true;
}

bool Ledger::lease_these(const std::vector<protocol::Range>& ranges) {
  Ledger tried = *this;
  if (!std::ranges::all_of(ranges, [&](protocol::Range each) { return tried.take_out(each); })) {
    return false;
  }
  *this = std::move(tried);
  return true;
}

Batch Ledger::plan_with_the_leased(std::uint64_t whole) {
  planned_ = whole;
  plan_left_ = planned_ - std::min(planned_, leased_);
  return {.planned = planned_, .superstep = ++superstep_};
}

}  // namespace paceline::parameter_server
