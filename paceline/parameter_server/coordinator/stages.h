#pragma once

#include <functional>
#include <optional>

#include "paceline/parameter_server/coordinator/code_watch.h"
#include "paceline/parameter_server/coordinator/membership/partition_watch.h"
#include "paceline/parameter_server/coordinator/restore.h"
#include "paceline/parameter_server/coordinator/shutdown.h"
#include "paceline/parameter_server/coordinator/startup.h"
#include "paceline/parameter_server/coordinator/training.h"

namespace paceline::parameter_server {

// Takes a run through three stages, and decides how it ends. Each stage hands its result on:
//
//   Startup   --RunState-->   Training   --Stop-->   Shutdown
//   Recovery                  WorkerSlots, Leases,   saves the model,
//                             PushTracker, Ledger,   waits for its
//                             Quarantine             evaluation
//
// After a lost server, Restore comes first, and finds the model for Startup. If the parameters move
// to other servers, the coordinator ends with a checkpoint instead of a Shutdown.
class Stages {
 public:
  // `run` outlives the object. The workers may join once it has called `on_restored`.
  Stages(SharedParts& run, std::function<void()> on_restored);

  // Each is null outside its time.
  Restore* restore() { return restore_ ? &*restore_ : nullptr; }  // Until the servers have a model.
  Startup* startup() { return startup_ ? &*startup_ : nullptr; }  // Until training begins.
  Recovery* recovery() { return startup_ ? &startup_->recovery() : nullptr; }
  Training* training() { return training_ ? &*training_ : nullptr; }  // From then on.
  const Training* training() const { return training_ ? &*training_ : nullptr; }
  CodeWatch* code_watch() {
    return code_watch_ ? &*code_watch_ : nullptr;
  }                                                                   // The same, with a code.
  Shutdown* shutdown() { return shutdown_ ? &*shutdown_ : nullptr; }  // Once training has ended.
  bool is_moving() const { return moves_since_.has_value(); }
  bool is_finished() const { return is_finished_; }

  void on(const core::Started&);
  void on(const core::StopRequested& request);
  void on(const core::Saved& saved);
  void on(const core::SaveNow&);
  void take(std::uint32_t server, const protocol::ShardState& head, const Payload& payload);
  void advance_move(const core::Input& input);  // It gets the inputs while is_moving().

  void set_timer();  // For the next tick.
  void tick();
  void try_start();                     // Call it when a process has come or gone.
  void advance();                       // Call it after each input.
  void end(core::Stop reason);          // Saves the model first, if training has begun.
  void finish(const core::Stop& stop);  // Ends this coordinator at once.

 private:
  void advance_restore();
  void follow(Startup::Outcome outcome);
  void await_data_set();
  void watch_partitions();
  void regroup(const core::Stop& stop);
  void begin_move();

  SharedParts& run_;
  std::function<void()> on_restored_;
  PartitionWatch partitions_{run_.options, run_.out, run_.roster, run_.strategy, run_.stats};
  std::optional<Restore> restore_;
  std::optional<Startup> startup_;
  std::optional<Training> training_;
  std::optional<CodeWatch> code_watch_;
  std::optional<Shutdown> shutdown_;
  std::optional<core::Stop> requested_;  // By the user or the agent, and not obeyed yet.
  std::optional<Time> moves_since_;
  bool is_finished_ = false;
};

}  // namespace paceline::parameter_server
