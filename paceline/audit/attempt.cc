#include "paceline/audit/attempt.h"

#include <algorithm>
#include <utility>

namespace paceline::audit {

// A small attempt uses only the start of the batch, where the script puts samples that differ in
// label and length. It takes two micro-batches, or else three times the smallest part, so that its
// two parts have unequal sizes.
AuditAttempt::AuditAttempt(std::uint64_t number, AuditTeam team, bool is_large)
    : number_(number), team_(std::move(team)) {
  const sync::Batching& batch = team_.batch;
  const bool has_micro_batches =
      batch.grain > 1 || (team_.can_add_dry_runs && !batch.prefers_pairs);
  const std::uint64_t unit = std::max<std::uint64_t>(batch.min_part, batch.prefers_pairs ? 2 : 1);
  const std::uint64_t few =
      has_micro_batches && batch.allows(batch.grain) ? 2 * batch.grain : 3 * unit;
  lay_out(std::min(is_large ? batch.samples : few, largest_size()));
}

std::uint64_t AuditAttempt::largest_size() const {
  const sync::Batching& batch = team_.batch;
  const std::uint64_t fits = team_.capacity - team_.capacity % batch.multiple;
  return std::min(batch.samples, std::max(2 * batch.min_part, fits));
}

// Plans the passes of the batch's first `size` positions. Most auditors compute only the first
// part, which is the smallest. An auditor of unknown speed computes all parts: the others may be
// too slow, and its passes give a first estimate of its speed.
void AuditAttempt::lay_out(std::uint64_t size) {
  using enum AuditPass::Role;
  constexpr double kSlow = 1.5;
  size_ = size;
  const std::vector<protocol::Range> parts = cut_for_audit(size, team_.batch);
  is_extended_ = false;
  std::erase_if(passes_, [](const auto& entry) { return entry.second.role != Control; });
  if (team_.has_many()) return lay_out_for_many(parts);
  const AuditTeam::Auditor& fastest = team_.auditors.front();
  const bool trainer_helps =
      team_.can_add_dry_runs && fastest.slowdown > kSlow && !team_.audits_alone;
  for (const auto& [id, slowdown] : team_.auditors) {
    const bool reads_all = team_.audits_alone || slowdown == 0;
    const bool reads_last = id == fastest.id && !trainer_helps;
    if (reads_all || !reads_last || team_.auditors.size() == 1)
      add(Part, id, parts.front(), window_);
    if (reads_all || reads_last) add(Part, id, parts.back(), window_);
    if (team_.audits_alone) add(Reference, id, {0, size}, window_);
  }
  if (trainer_helps) add(Part, team_.reference, parts.back(), window_);
  if (!team_.audits_alone) add(Reference, reference_runner_, {0, size}, windows_);
}

// Each auditor makes one audit pass. In the first audit, they all do so while the reference worker
// makes one whole step, and every third one computes the reference. In later audits, half of the
// auditors make their passes while the other half shares the step.
void AuditAttempt::lay_out_for_many(const std::vector<protocol::Range>& parts) {
  using enum AuditPass::Role;
  if (team_.is_first) reference_runner_ = team_.auditors.front().id;
  for (std::uint32_t i = 0; i < team_.auditors.size(); ++i) {
    const WorkerId id = team_.auditors[i].id;
    if (!team_.is_first) {
      add(Part, id, i / 2 % 2 == 0 ? parts.back() : parts.front(), window_ + i % 2);
    } else if (i % 3 == 0) {
      add(Reference, id, {0, size_}, window_);
    } else {
      add(Part, id, i % 3 == 1 ? parts.back() : parts.front(), window_);
    }
  }
  if (!team_.is_first) add(Reference, reference_runner_, {0, size_}, window_ + 1);
}

AuditPass& AuditAttempt::add(AuditPass::Role role, WorkerId worker, protocol::Range range,
                             std::uint32_t from_window) {
  for (const auto& [task, other] : passes_) {
    if (other.worker == worker) from_window = std::max(from_window, other.window + 1);
  }
  windows_ = std::max(windows_, from_window + 1);
  return passes_[tasks_++] = {role, worker, range, from_window};
}

bool AuditAttempt::has_controls() const {
  return std::ranges::any_of(
      passes_, [](const auto& entry) { return entry.second.role == AuditPass::Role::Control; });
}

double AuditAttempt::roundoff() const {
  double largest = 0;
  for (const auto& [task, pass] : passes_) {
    if (pass.sketch) largest = std::max(largest, pass.sketch->roundoff);
  }
  return largest;
}

void AuditAttempt::add_controls() {
  const WorkerId reader = team_.auditors.front().id;
  for (std::uint8_t swaps = 0; swaps < kSwaps; ++swaps)
    add(AuditPass::Role::Control, reader, {0, size_}, windows_).swaps = swaps;
  add(AuditPass::Role::Control, reader, {0, size_}, windows_).dither = roundoff();
}

void AuditAttempt::repeat_reference() {
  add(AuditPass::Role::Repeat, reference_runner_, {0, size_}, windows_);
}

// Under a framework such as Trainer, the workers keep no copy of the audited weights. The weights
// have changed since the first passes, so the workers must make those again too.
void AuditAttempt::extend() {
  using enum AuditPass::Role;
  if (team_.can_add_dry_runs) lay_out(size_);
  is_extended_ = true;
  const std::map<std::uint32_t, AuditPass> before = passes_;
  // Repeat the parts in reverse order. The number of iterations between a part and its repeat then
  // varies. Otherwise a loss term that comes every second iteration, for example, could look the
  // same in every pair.
  for (auto entry = before.rbegin(); entry != before.rend(); ++entry) {
    const AuditPass& part = entry->second;
    if (part.role == Part) add(Repeat, part.worker, part.range, window_);
  }
  for (const auto& [id, slowdown] : team_.auditors) {
    if (!team_.audits_alone && id != reference_runner_) add(CrossCheck, id, {0, size_}, window_);
  }
}

AuditOrders AuditAttempt::empty_orders() const {
  AuditOrders orders;
  if (!team_.is_background) orders[team_.reference] = {number_};
  for (const AuditTeam::Auditor& auditor : team_.auditors) orders[auditor.id] = {number_};
  return orders;
}

AuditOrders AuditAttempt::next_orders() {
  const bool takes_all = team_.can_add_dry_runs || team_.is_background;
  const std::uint32_t first = std::exchange(window_, takes_all ? windows_ : window_ + 1);
  AuditOrders orders = empty_orders();
  for (const auto& [task, pass] : passes_) {
    if (pass.window >= first && pass.window < window_)
      orders[pass.worker].tasks.push_back({task, pass.range, pass.swaps, pass.dither});
  }
  return orders;
}

void AuditAttempt::free_reference() {
  reference_runner_ = team_.auditors.front().id;
  for (auto& [task, pass] : passes_) {
    if (pass.worker == team_.reference) pass.worker = reference_runner_;
  }
}

bool AuditAttempt::drop(WorkerId auditor) {
  std::erase_if(team_.auditors, [&](const auto& each) { return each.id == auditor; });
  std::erase_if(passes_, [&](const auto& entry) { return entry.second.worker == auditor; });
  return auditor != team_.reference && !team_.auditors.empty() &&
         !passes_for(team_.auditors.front().id).empty();
}

std::uint64_t AuditAttempt::take(WorkerId worker, const protocol::Sketch& sketch) {
  if (sketch.audit != number_ || !passes_.contains(sketch.task)) return 0;
  AuditPass& pass = passes_[sketch.task];
  if (pass.worker != worker || pass.sketch || pass.window >= window_) return 0;
  pass.sketch = sketch;
  return pass.range.count;
}

// Other workers' passes stand in for those that the auditor has not made.
std::vector<AuditPass> AuditAttempt::passes_for(WorkerId auditor) const {
  using enum AuditPass::Role;
  std::vector<AuditPass> found;
  const auto pick = [&](AuditPass::Role role, protocol::Range range, WorkerId worker) {
    const AuditPass* best = nullptr;
    for (const auto& [task, one] : passes_) {
      if (one.role == role && one.range == range && (!best || one.worker == worker)) best = &one;
    }
    if (best != nullptr) found.push_back(*best);
    return best != nullptr;
  };
  if (!pick(Reference, {0, size_}, auditor)) return {};
  for (const protocol::Range part : cut_for_audit(size_, team_.batch)) {
    if (!pick(Part, part, auditor)) return {};
    pick(Repeat, part, found.back().worker);
  }
  if (!is_extended_) pick(Repeat, {0, size_}, auditor);
  for (const AuditPass::Role role : {CrossCheck, Control}) {
    for (const auto& [task, one] : passes_) {
      if (one.role == role) found.push_back(one);
    }
  }
  return found;
}

// A background audit does not wait for all auditors. The first complete set of passes decides.
std::vector<std::vector<AuditPass>> AuditAttempt::complete() const {
  std::vector<std::vector<AuditPass>> sets;
  for (const AuditTeam::Auditor& auditor : team_.auditors) {
    std::vector<AuditPass> set = passes_for(auditor.id);
    if (std::ranges::all_of(set, [](const AuditPass& one) { return one.sketch.has_value(); })) {
      sets.push_back(std::move(set));
    } else if (!team_.is_background) {
      return {};
    }
  }
  return sets;
}

}  // namespace paceline::audit
