#pragma once

#include <optional>

#include "paceline/core/failures.h"
#include "paceline/parameter_server/coordinator/training.h"

namespace paceline::core::ps {

// The last stage of a coordinator. However the run ends, it first collects and saves the model.
// Only a complete run then waits for the evaluation of that model.
//
// Invariant: the run stops with its model written, unless a server is lost or the user insists.
class Shutdown {
 public:
  struct Parts {
    const CoordinatorOptions& options;
    Outbox& out;
    Roster& roster;
    Training& training;
    Evaluations& evaluations;
    Checkpointer& checkpointer;
    RunStats& stats;
  };
  // reason: why training has ended. requested: a stop that the user or the agent has asked for.
  Shutdown(Parts parts, Stop reason, std::optional<Stop> requested);

  // Asks the servers for the model. Call it again if a shard was lost on the way.
  void collect() { training_.request_checkpoint(); }
  void save(Checkpoint model);
  bool has_model() const { return has_model_; }  // From then on the run needs no server.

  void request(const Stop& stop);
  void evaluator_joined();
  void evaluator_left();
  void postpone(Duration time) { since_ += time; }  // The coordinator was frozen for `time`.

  // Call it after each input. Null: the run has not ended yet.
  std::optional<Stop> outcome();

 private:
  void ask_for_evaluation();
  bool is_evaluated() const;
  bool awaits_evaluator();

  const CoordinatorOptions& options_;
  Outbox& out_;
  Roster& roster_;
  Training& training_;
  Evaluations& evaluations_;
  Checkpointer& checkpointer_;
  RunStats& stats_;
  Stop reason_;
  std::optional<Stop> requested_;
  bool has_model_ = false;
  bool is_abandoned_ = false;  // by a second Ctrl+C
  Time since_;                 // of the current wait
  Reminder reminder_;
};

}  // namespace paceline::core::ps
