#pragma once

#include <array>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>

#include "paceline/core/alerts.h"

// A bad GPU can compute gradients that are finite and huge. One such update ruins the model, and
// the run would still end with code 0. A threshold alone does not help, because a rare sample gives
// a healthy worker a huge gradient too.
namespace paceline::core {

// Keeps the corrupt gradients of one bad machine out of the model (ADR 16).
//
// A norm far above those of the other workers and of earlier steps may mean a corrupt gradient, or
// a loss spike. So the run leaves the push out, and other workers compute its samples. If they get
// an outlier too, it was a spike, and nobody is blamed. Otherwise the first worker gets a strike.
//
// For example, worker 2 reports a norm of 5,000 where 3 is usual. It becomes the suspect, and
// worker 0 computes the same samples. A norm of 4,900 clears worker 2, and a norm of 3 gives it a
// strike. Three strikes ban a worker.
//
// Invariant: at most one outlier is unresolved. Until it is resolved, the guard accepts every push.
class GradientGuard {
 public:
  enum class Measure : std::uint8_t {
    Gradient,  // The norm of a mean gradient.
    Change,    // The norm of a change by local steps, over 1 + the norm of the model.
  };
  struct Push {
    WorkerId worker;
    double norm = 0;   // May be infinite or NaN. 0 means unknown.
    double share = 1;  // Share of the update, from 0 to 1.
  };

  GradientGuard(Outbox& out, RunStats& stats) : out_(out), stats_(stats) {}

  // Compares the pushes of one update. If one is an outlier, its worker becomes the suspect and is
  // returned, and the caller must leave that push out. Otherwise the guard updates the usual norm.
  std::optional<WorkerId> check(Measure measure, std::span<const Push> pushes);
  // The run has used these pushes without check().
  void learn(Measure measure, std::span<const Push> pushes);
  bool has_history(Measure measure) const { return usual(measure) > 0; }
  // Returns the largest norm of a gradient that a worker may apply by itself. Returns 0, which
  // means no limit, while an outlier is unresolved.
  double limit() const;
  // Returns the limit for a worker whose largest norm so far is `own`. The limit that it has got
  // may be older than the run's first gradient.
  static double limit_for(double assigned, double own);
  // Call it when a worker has itself left out a gradient beyond the limit. The worker becomes the
  // suspect, unless there is one already.
  void refused(WorkerId worker, double norm);
  // Healthy workers have had gradients that were not finite.
  bool has_seen_overflow() const { return has_seen_overflow_; }

  std::optional<WorkerId> suspect() const;
  // Call it when other workers have computed the suspect's samples. The suspect gets a strike
  // unless they have reproduced the outlier.
  void resolve_outlier();
  // Call it if no other worker can compute the suspect's samples. Nobody gets a strike.
  void abandon_outlier();
  // Gives the worker a strike, and raises an alert. `what` follows its name.
  void record_strike(WorkerId worker, AlertKind kind, const std::string& what);

  // Whether the worker has too many strikes. The caller removes it, or gives it no work if it is
  // the main worker.
  bool is_banned(WorkerId worker) const;
  void forget(WorkerId worker) { strikes_.erase(worker); }  // A new host has its rank.

 private:
  // The usual norm is a peak of earlier norms, not their mean. A model that has learned its data
  // has tiny gradients, so each hard sample would look like an outlier against the mean.
  struct Peak {
    double recent = 0;
    double old = 0;
    void add(double norm);
  };
  struct Outlier {
    WorkerId worker;
    Measure measure = Measure::Gradient;
    double norm = 0;
    double usual = 0;
    bool is_reproduced = false;
  };
  struct Strikes {
    std::uint32_t count = 0;
    Version last = 0;
  };

  double usual(Measure measure) const;
  static std::string describe(const Outlier& outlier);

  Outbox& out_;
  RunStats& stats_;
  std::array<Peak, 2> peaks_;
  std::optional<Outlier> outlier_;
  std::map<WorkerId, Strikes> strikes_;
  bool has_seen_overflow_ = false;
};

}  // namespace paceline::core
