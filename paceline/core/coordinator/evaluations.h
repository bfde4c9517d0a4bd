#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <vector>

#include "paceline/core/run_stats.h"
#include "paceline/protocol/messages.h"

namespace paceline::core {

// Which versions the evaluator is to measure, and which of them it has not answered yet.
//
// Invariant: at most kWaitingMax are open, and the last one of the run is always among them.
class Evaluations {
 public:
  static constexpr std::size_t kWaitingMax = 4;

  // every: samples between two evaluations; 0: only the last one.
  explicit Evaluations(std::uint64_t every) : every_(every), next_at_(every) {}

  // Numbers come after this one.
  void begin_after(std::uint64_t number) { number_ = number; }

  // Once for each `every` samples that are applied.
  bool is_due(std::uint64_t samples);
  bool is_full() const { return open_.size() >= kWaitingMax; }

  // what: without its results. last: those that wait before it are skipped.
  protocol::Evaluate ask(const EvaluationStats& what, bool last = false);
  // Nothing if it is not known, was answered before, or is about another version.
  std::optional<EvaluationStats> answered(const protocol::Evaluated& answer);
  // The evaluator is gone, and all that it was asked for is lost.
  void forget() { open_.clear(); }
  // To be asked again, as questions and answers may be lost.
  std::vector<protocol::Evaluate> open() const;
  // That of this version if it is open; from now on it is the last one.
  std::optional<protocol::Evaluate> make_last(Version version);

 private:
  struct Open {
    protocol::Evaluate question;
    EvaluationStats stats;
  };
  std::uint64_t every_;
  std::uint64_t next_at_;  // samples
  std::uint64_t number_ = 0;
  std::deque<Open> open_;
};

}  // namespace paceline::core
