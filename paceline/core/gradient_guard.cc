#include "paceline/core/gradient_guard.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>
#include <vector>

#include "paceline/base/median.h"
#include "paceline/base/text.h"

namespace paceline::core {
namespace {

// Factor by which an outlier exceeds both the other workers and the earlier steps.
constexpr double kAboveBoth = 100;
constexpr double kAboveOne = 1000;  // The factor if only one of the two is known.
constexpr double kReproduced = 10;
// Lower bound for the usual norm of each measure. A run that begins with a trained model has seen
// only tiny gradients, and the first changes of a warm-up are nearly 0.
constexpr double kMinUsual[] = {1, 1e-3};
constexpr double kLargest = std::numeric_limits<float>::max();
constexpr std::uint32_t kStrikes = 3;
constexpr Version kForgiveAfter = 10'000;

double ordered(double norm) { return std::isnan(norm) ? HUGE_VAL : norm; }

}  // namespace

void GradientGuard::Peak::add(double norm) {
  recent = std::max(0.98 * recent, norm);
  old = std::max(0.9999 * old, norm);
}

double GradientGuard::usual(Measure measure) const {
  const Peak& peak = peaks_[static_cast<std::size_t>(measure)];
  if (peak.old == 0) return 0;
  return std::max({peak.recent, 0.01 * peak.old, kMinUsual[static_cast<std::size_t>(measure)]});
}

std::optional<WorkerId> GradientGuard::check(Measure measure, std::span<const Push> pushes) {
  const auto largest =
      std::ranges::max_element(pushes, {}, [](const Push& each) { return ordered(each.norm); });
  if (!outlier_ && largest != pushes.end()) {
    double others = 0;
    for (const Push& each : pushes) {
      if (&each != &*largest) others = std::max(others, ordered(each.norm));
    }
    const double before = usual(measure);
    const double reference =
        std::max({others, before, kMinUsual[static_cast<std::size_t>(measure)]});
    const double factor = others > 0 && before > 0 ? kAboveBoth : kAboveOne;
    const bool is_outlier =
        std::isfinite(largest->norm)
            ? others + before > 0 && largest->norm * largest->share > factor * reference
            : std::isfinite(others);
    if (is_outlier) {
      outlier_ = {largest->worker, measure, largest->norm, reference};
      return largest->worker;
    }
  }
  learn(measure, pushes);
  return std::nullopt;
}

// Updates the usual norm with the lower median of the pushes. So one bad worker cannot raise the
// threshold against which it is checked.
void GradientGuard::learn(Measure measure, std::span<const Push> pushes) {
  Peak& peak = peaks_[static_cast<std::size_t>(measure)];
  std::vector<double> norms;
  for (const Push& each : pushes) {
    if (each.worker == suspect()) continue;
    if (std::isfinite(each.norm) && each.norm > 0) norms.push_back(each.norm);
    if (!outlier_) continue;
    // Check whether this push reproduces the outlier. The suspect's limit may have been out of
    // date, so a norm near the outlier's is enough, even if it is not far above the usual one.
    const double bar =
        measure == outlier_->measure
            ? std::min(kReproduced * outlier_->usual, ordered(outlier_->norm) / kReproduced)
            : kReproduced * usual(measure);
    if (std::isfinite(each.norm) && (bar == 0 || each.norm <= bar)) continue;
    outlier_->is_reproduced = true;
    has_seen_overflow_ = has_seen_overflow_ || !std::isfinite(each.norm);
    if (std::isfinite(each.norm)) peak.add(each.norm);
  }
  if (!norms.empty()) peak.add(lower_median(norms));
}

double GradientGuard::limit() const {
  if (outlier_) return 0;
  return has_history(Measure::Gradient) ? std::min(kAboveOne * usual(Measure::Gradient), kLargest)
                                        : kLargest;
}

double GradientGuard::limit_for(double assigned, double own) {
  return assigned == kLargest && own > 0 ? kAboveOne * std::max(own, kMinUsual[0]) : assigned;
}

void GradientGuard::refused(WorkerId worker, double norm) {
  if (!outlier_) {
    const double min_usual = std::isfinite(norm) ? kMinUsual[0] : 0;
    outlier_ = {worker, Measure::Gradient, norm, std::max(usual(Measure::Gradient), min_usual)};
  } else {
    learn(Measure::Gradient, std::array{Push{worker, norm}});
  }
}

std::optional<WorkerId> GradientGuard::suspect() const {
  return outlier_ ? std::optional(outlier_->worker) : std::nullopt;
}

std::string GradientGuard::describe(const Outlier& outlier) {
  const char* const what =
      outlier.measure == Measure::Gradient ? "a gradient" : "a change of the model";
  if (!std::isfinite(outlier.norm) || outlier.usual == 0) return cat(what, " that is not finite");
  return cat(what, " ", fixed(std::min(outlier.norm / outlier.usual, 1e15), 0),
             " times as large as usual");
}

void GradientGuard::resolve_outlier() {
  if (!outlier_) return;
  const Outlier outlier = *std::exchange(outlier_, std::nullopt);
  if (outlier.is_reproduced) {
    return out_.log(Level::Info, cat(name_of(stats_, outlier.worker), " had ", describe(outlier),
                                     ". Another worker has confirmed it, so it was a loss spike"));
  }
  record_strike(
      outlier.worker, AlertKind::Outlier,
      cat("had ", describe(outlier),
          ". The run left it out, and other workers trained its samples without trouble"));
}

// An outlier that nobody can check counts as usual from now on. Otherwise the worker would compute
// the same gradient again, and the guard would refuse it for ever.
void GradientGuard::abandon_outlier() {
  if (!outlier_ || outlier_->is_reproduced) return resolve_outlier();
  const Outlier outlier = *std::exchange(outlier_, std::nullopt);
  if (std::isfinite(outlier.norm))
    peaks_[static_cast<std::size_t>(outlier.measure)].add(outlier.norm);
  has_seen_overflow_ = has_seen_overflow_ || !std::isfinite(outlier.norm);
  raise_alert(stats_, out_, AlertKind::Outlier, outlier.worker,
              cat(name_of(stats_, outlier.worker), " had ", describe(outlier),
                  ". The run left it out, but no other worker could check its samples"),
              "If the script has no such spikes alone, check that machine");
}

void GradientGuard::record_strike(WorkerId worker, AlertKind kind, const std::string& what) {
  if (is_banned(worker)) return;
  Strikes& strikes = strikes_[worker];
  if (stats_.version > strikes.last + kForgiveAfter) strikes.count = 0;
  strikes = {strikes.count + 1, stats_.version};
  const std::string next =
      is_banned(worker)
          ? cat("This has happened ", kStrikes, " times, so the run removes it from the training")
          : "The run removes it if this goes on";
  raise_alert(stats_, out_, kind, worker, cat(name_of(stats_, worker), " ", what, ". ", next),
              "Check the GPU and the memory of that machine");
}

bool GradientGuard::is_banned(WorkerId worker) const {
  const auto found = strikes_.find(worker);
  return found != strikes_.end() && found->second.count >= kStrikes;
}

}  // namespace paceline::core
