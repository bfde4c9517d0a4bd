#include "paceline/core/lockstep/audit/attempt.h"

#include <algorithm>
#include <cmath>
#include <utility>

namespace paceline::core::lockstep {
namespace {

constexpr double kSlowestSubstitute = 4;
constexpr double kMostPartsForSpeed = 8;

// Returns the time in which the auditors compute the whole batch, in steps of the trainer.
double joint_slowdown(const AuditTeam& team) {
  return team.auditors.back().slowdown / static_cast<double>(team.auditors.size());
}

}  // namespace

// Slow auditors must not hold up the trainer. So they get smaller parts in more steps, or under a
// framework only some of the batch.
AuditAttempt::AuditAttempt(std::uint64_t number, AuditTeam team, bool is_noisy)
    : number_(number),
      team_(std::move(team)),
      is_controlled_(is_noisy || team_.reads_alone() ||
                     (team_.rehearses && joint_slowdown(team_) > 2)) {
  using enum Reading::Role;
  const std::vector<AuditTeam::Auditor>& auditors = team_.auditors;
  const auto substitute = std::ranges::find_if(auditors, [&](const AuditTeam::Auditor& auditor) {
    return auditor.capacity >= team_.batch.samples && auditor.slowdown <= kSlowestSubstitute;
  });
  const bool needs_substitute = is_controlled_ && !team_.rehearses && !team_.reads_alone();
  if (needs_substitute && substitute != auditors.end()) substitute_ = substitute->id;
  const std::uint64_t size = choose_size();
  const std::uint64_t most = std::ranges::min(auditors, {}, &AuditTeam::Auditor::capacity).capacity;
  if (team_.reads_alone()) {
    for (const AuditTeam::Auditor& auditor : auditors) {
      windows_ = 0;
      readings_.push_back({Reference, auditor.id, {0, size}, windows_++});
      for (const protocol::Range part : cut_for_audit(size, 2, most, team_.batch))
        readings_.push_back({Part, auditor.id, part, windows_++});
    }
    return;
  }
  const double slowdown = team_.rehearses ? 1 : std::round(auditors.back().slowdown);
  const auto count = static_cast<std::size_t>(std::clamp(slowdown, 2.0, kMostPartsForSpeed));
  auto parts = cut_for_audit(size, std::max(count, auditors.size()), most, team_.batch);
  // An auditor stops after its first part if that shows noise, so this part is small.
  if (team_.rehearses && !is_controlled_ && auditors.size() == 1 && parts.size() == 2 &&
      most >= size) {
    const std::uint64_t first = cut_for_audit(size, 4, most, team_.batch).front().count;
    parts = {{0, first}, {first, size - first}};
  }
  readings_.push_back({Reference, team_.trainer, {0, size}});
  for (std::size_t p = 0; p < parts.size(); ++p) {
    windows_ = static_cast<std::uint32_t>(p / auditors.size() + 1);
    readings_.push_back({Part, auditors[p % auditors.size()].id, parts[p], windows_ - 1});
  }
  if (needs_substitute) readings_.front().window = windows_++;
  if (needs_substitute && !substitute_) readings_.front().worker = auditors.front().id;
}

std::uint64_t AuditAttempt::choose_size() const {
  const sync::Batching& batch = team_.batch;
  if (!is_controlled_ || substitute_) return batch.samples;
  std::uint64_t size = batch.samples;
  if (team_.rehearses) {
    const double share = std::min(0.25, 1 / joint_slowdown(team_));
    size = static_cast<std::uint64_t>(share * static_cast<double>(size));
    size = std::max({size - size % (2 * batch.grain), 2 * batch.grain, std::uint64_t{4}});
  }
  for (const AuditTeam::Auditor& auditor : team_.auditors) size = std::min(size, auditor.capacity);
  return std::min(batch.samples, std::max(2 * batch.least, size - size % batch.multiple));
}

bool AuditAttempt::awaits(WorkerId worker) const {
  return std::ranges::any_of(readings_, [&](const Reading& reading) {
    return reading.worker == worker && reading.window < window_ && !reading.sketch;
  });
}

WholeStep AuditAttempt::next_step() {
  const bool takes_all = team_.rehearses || team_.is_apart;
  const std::uint32_t first = std::exchange(window_, takes_all ? windows_ : window_ + 1);
  WholeStep step{substitute_ && first == readings_.front().window ? *substitute_ : team_.trainer};
  const protocol::Audit empty{.number = number_, .is_controlled = is_controlled_};
  if (!team_.is_apart) step.orders[team_.trainer] = empty;
  for (const AuditTeam::Auditor& auditor : team_.auditors) step.orders[auditor.id] = empty;
  for (std::uint32_t index = 0; index < readings_.size(); ++index) {
    const Reading& reading = readings_[index];
    if (reading.window >= first && reading.window < window_)
      step.orders[reading.worker].tasks.push_back({index, reading.range});
  }
  return step;
}

std::uint64_t AuditAttempt::take(WorkerId worker, const protocol::Sketch& sketch) {
  if (sketch.audit != number_ || sketch.task >= readings_.size()) return 0;
  Reading& reading = readings_[sketch.task];
  if (reading.worker != worker || reading.sketch || reading.window >= window_) return 0;
  reading.sketch = sketch;
  return reading.range.count;
}

std::vector<Reading> AuditAttempt::complete() const {
  for (const AuditTeam::Auditor& auditor : team_.auditors) {
    const auto counts = [&](const Reading& one) {
      return !team_.reads_alone() || one.worker == auditor.id;
    };
    const auto is_missing = [&](const Reading& one) { return counts(one) && !one.sketch; };
    if (std::ranges::any_of(readings_, is_missing)) continue;
    std::vector<Reading> found;
    std::ranges::copy_if(readings_, std::back_inserter(found), counts);
    return found;
  }
  return {};
}

void AuditAttempt::extend() {
  using enum Reading::Role;
  is_extended_ = true;
  std::map<WorkerId, std::uint32_t> added;
  const auto add = [&](Reading::Role role, WorkerId worker, protocol::Range range) {
    readings_.push_back({role, worker, range, window_ + added[worker]++});
    windows_ = std::max(windows_, readings_.back().window + 1);
  };
  const std::vector<Reading> before = readings_;
  // In reverse order the repeats have different distances, so no period of the loss hides from all.
  for (auto part = before.rbegin(); part != before.rend(); ++part) {
    if (part->role == Part) add(Repeat, part->worker, part->range);
  }
  const Reading& reference = before.front();
  for (const AuditTeam::Auditor& auditor : team_.auditors) {
    const bool is_other = !team_.reads_alone() && auditor.id != reference.worker;
    if (is_other && auditor.capacity >= reference.range.count)
      add(Twin, auditor.id, reference.range);
  }
}

}  // namespace paceline::core::lockstep
