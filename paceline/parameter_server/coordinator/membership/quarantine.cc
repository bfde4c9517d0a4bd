#include "paceline/parameter_server/coordinator/membership/quarantine.h"

#include <algorithm>
#include <array>
#include <cmath>

#include "paceline/base/text.h"
#include "paceline/parameter_server/coordinator/samples/leased_samples.h"

namespace paceline::parameter_server {
namespace {

constexpr core::GradientGuard::Measure kMeasure = core::GradientGuard::Measure::Gradient;
// Norm from which a run's first gradient is suspect. It has nothing to be compared with.
constexpr double kSuspectNorm = 100;

}  // namespace

Quarantine::Quarantine(core::Outbox& out, core::RunStats& stats, const Roster& roster,
                       const Ledger& ledger, bool has_main_worker)
    : roster_(roster), ledger_(ledger), has_main_worker_(has_main_worker), guard_(out, stats) {}

std::vector<PendingPush> Quarantine::check(std::vector<PendingPush>& pushes) {
  std::vector<PendingPush> left_out;
  const auto leave_out = [&](const auto& is_bad) {
    for (auto push = pushes.begin(); push != pushes.end();) {
      if (push->trained.empty() || !is_bad(push->id.worker)) {
        ++push;
        continue;
      }
      if (roster_.is_current(push->id.worker, push->id.incarnation)) {
        expelled_.push_back(push->id.worker);
      }
      if (is_main(push->id.worker) && guard_.is_banned(push->id.worker))
        main_waits_in_ = ledger_.samples();
      left_out.push_back(std::move(*push));
      push = pushes.erase(push);
    }
  };
  leave_out([&](WorkerId id) { return guard_.is_banned(id) || id == guard_.suspect(); });
  if (const std::optional<WorkerId> outlier = find_outlier(pushes)) {
    leave_out([&](WorkerId id) { return id == outlier; });
    suspect_samples_ = left_out.back().trained;
  }
  return left_out;
}

std::optional<WorkerId> Quarantine::find_outlier(std::span<const PendingPush> pushes) {
  double samples = 0;
  for (const PendingPush& push : pushes) samples += static_cast<double>(count_of(push.trained));
  std::vector<core::GradientGuard::Push> norms;
  for (const PendingPush& push : pushes) {
    const auto own = static_cast<double>(count_of(push.trained));
    if (own > 0) norms.push_back({push.id.worker, push.norm, own / samples});
    // The suspect's samples may give no gradient at all on another worker.
    if (!push.failed.empty() && guard_.suspect()) {
      guard_.learn(kMeasure, std::array{core::GradientGuard::Push{push.id.worker, HUGE_VAL}});
    }
  }
  const bool is_first =
      norms.size() == 1 && !guard_.has_history(kMeasure) && norms.front().norm < kSuspectNorm;
  const bool is_alone = roster_.ready_count() + roster_.awaited_count() < 2;
  if (!is_first && !is_alone) return guard_.check(kMeasure, norms);
  guard_.learn(kMeasure, norms);
  return std::nullopt;
}

void Quarantine::reject(WorkerId worker, const std::string& why) {
  guard_.record_strike(worker, core::AlertKind::Outlier,
                       cat("has sent a corrupt push: ", why, ". The servers rejected it"));
  if (is_main(worker) && guard_.is_banned(worker)) main_waits_in_ = ledger_.samples();
  expelled_.push_back(worker);
}

void Quarantine::settled(std::span<const PendingPush> pushes) {
  count_failures(pushes);
  std::erase_if(suspect_samples_, [&](const Batch& batch) { return ledger_.is_settled(batch); });
  const std::optional<WorkerId> suspect = guard_.suspect();
  if (!suspect || !suspect_samples_.empty()) return;
  guard_.resolve_outlier();
  if (is_removed(*suspect)) expelled_.push_back(*suspect);
}

// A push without a gradient does no harm. So a worker gets a strike only if it fails again and
// again, on samples that others can train.
void Quarantine::count_failures(std::span<const PendingPush> pushes) {
  for (const PendingPush& push : pushes) {
    if (!push.trained.empty()) failed_.erase(push.id.worker);
    if (push.trained.empty() && !push.failed.empty()) ++failed_[push.id.worker];
  }
  for (const PendingPush& push : pushes) {
    const auto retried =
        std::ranges::find_if(push.trained, [](const Batch& each) { return !!each.failed; });
    if (retried == push.trained.end()) continue;
    const auto found = failed_.find(*retried->failed);
    if (found == failed_.end() || found->second < 2) continue;
    const WorkerId worker = found->first;
    --found->second;
    guard_.record_strike(
        worker, core::AlertKind::Outlier,
        "had no finite gradient, several times in a row. Other workers trained its "
        "samples without trouble");
    if (!guard_.is_banned(worker)) continue;
    if (is_main(worker)) main_waits_in_ = ledger_.samples();
    expelled_.push_back(worker);
  }
}

// The main script gets one more step, because the others may have left a loop that is over.
bool Quarantine::release_all() {
  guard_.abandon_outlier();
  suspect_samples_.clear();
  if (std::exchange(main_waits_in_, std::nullopt) != ledger_.samples()) return true;
  return std::exchange(main_was_alone_in_, ledger_.samples()) != ledger_.samples();
}

bool Quarantine::holds_back(WorkerId worker) const {
  return worker == guard_.suspect() || (is_main(worker) && main_waits_in_ == ledger_.samples());
}

}  // namespace paceline::parameter_server
