#pragma once

#include <cstdint>
#include <vector>

namespace paceline::lockstep {

// This file decides whether a run waits or ends when it has no worker, and no agent starts one
// again. A run that ends too soon loses a model that is on its way back.

enum class StartStage : std::uint8_t {
  AwaitsMachine,  // The first machine has no worker, and no other one has joined.
  AwaitsWorkers,  // Startup waits for workers that have not reported.
  AwaitsNobody,
};

enum class WorkStage : std::uint8_t {
  Untrained,  // The first coordinator has not begun to train.
  FirstTraining,
  LaterTraining,  // The script trains several times, and has passed its first training.
  NeedsResult,    // The run ends without an error, and must still get the last model.
  Stopping,       // The run ends, and saves the model that it has.
  Complete,       // The scripts that trained have ended.
};

enum class Fallback : std::uint8_t {
  // These apply only while a machine is missing, and until their deadlines. They delay a shutdown.
  AwaitReboot,       // The machine may join again, and start its script again.
  AwaitLostMachine,  // The machine may still be running, with the model.
  // These always apply.
  AwaitStartup,  // Startup has its own deadlines.
  Succeed,
  Fail,
};

// Returns what a run without workers tries, in order. It uses the first fallback that applies.
//
// Invariant: the last fallback always applies.
std::vector<Fallback> fallbacks_for(StartStage start, WorkStage work);

}  // namespace paceline::lockstep
