#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <vector>

#include "paceline/core/run_stats.h"
#include "paceline/protocol/messages.h"

namespace paceline::parameter_server {

// Decides which versions the evaluator measures, and tracks the open requests.
//
// Invariant: at most kWaitingMax are open, and the last one of the run is always among them.
class Evaluations {
 public:
  static constexpr std::size_t kWaitingMax = 4;
  // For BestModel, each answer comes with its weights. The last request then skips no other one,
  // because any version may be the best.
  enum class Purpose : bool { Curve, BestModel };

  // An evaluation is due after each `every` samples. With 0 only the final model is measured.
  // Requests are numbered from `after` + 1, because the evaluator may know earlier numbers.
  explicit Evaluations(std::uint64_t every, std::uint64_t after = 0,
                       Purpose purpose = Purpose::Curve)
      : every_(every), next_at_(every), number_(after), purpose_(purpose) {}

  // Call it after each update. Returns true once for each `every` applied samples.
  bool is_due(std::uint64_t samples);
  bool is_full() const { return open_.size() >= kWaitingMax; }

  // `what` has no results yet. If `last` is set, the requests that still wait are skipped.
  protocol::Evaluate ask(const core::EvaluationStats& what, bool last = false);
  // Returns null if the request is unknown or answered, or if the answer has another version.
  std::optional<core::EvaluationStats> answered(const protocol::Evaluated& answer);
  // Call it when the evaluator is gone, because its open requests are lost.
  void forget() { open_.clear(); }
  // Returns the requests to repeat, because requests and answers may be lost.
  std::vector<protocol::Evaluate> open() const;
  // If a request for this version is open, this makes it the last one and returns it.
  std::optional<protocol::Evaluate> make_last(Version version);

 private:
  struct Open {
    protocol::Evaluate question;
    core::EvaluationStats stats;
  };
  std::uint64_t every_;
  std::uint64_t next_at_;  // samples
  std::uint64_t number_;
  Purpose purpose_;
  std::optional<std::uint64_t> samples_;           // After the last update.
  std::optional<std::uint64_t> previous_samples_;  // After the update before.
  std::deque<Open> open_;
};

}  // namespace paceline::parameter_server
