#pragma once

#include <optional>

#include "paceline/core/failures.h"
#include "paceline/parameter_server/coordinator/publisher.h"

namespace paceline::parameter_server {

// The last stage of a coordinator. However the run ends, it first collects and saves the model.
// Only a complete run then waits for the evaluation of that model.
//
// Invariant: the run stops with its model written, unless a server is lost or the user insists.
class Shutdown {
 public:
  // reason: why training has ended. requested: a stop that the user or the agent has asked for.
  Shutdown(SharedParts& run, Publisher& publisher, core::Stop reason,
           std::optional<core::Stop> requested);

  // Asks the servers for the model. Call it again if a shard was lost on the way.
  void collect() { publisher_.request_checkpoint(); }
  void save(core::Checkpoint model);
  bool has_model() const { return has_model_; }  // From then on the run needs no server.

  void request(const core::Stop& stop);
  void evaluator_joined();
  void evaluator_left();

  // Call it after each input. Null: the run has not ended yet.
  std::optional<core::Stop> outcome();

 private:
  void ask_for_evaluation();
  bool is_evaluated() const;
  bool awaits_evaluator();

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  Roster& roster_;
  Publisher& publisher_;
  Evaluations& evaluations_;
  Checkpointer& checkpointer_;
  core::RunStats& stats_;
  core::Stop reason_;
  std::optional<core::Stop> requested_;
  bool has_model_ = false;
  bool is_abandoned_ = false;  // by a second Ctrl+C
  Time since_;                 // of the current wait
  core::Reminder reminder_;
};

}  // namespace paceline::parameter_server
