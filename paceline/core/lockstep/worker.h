#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/core/lockstep/exchange.h"
#include "paceline/core/lockstep/replica.h"
#include "paceline/core/outbox.h"

namespace paceline::core::lockstep {

struct WorkerOptions {
  WorkerId id;
  std::string coordinator;  // its address
  protocol::Enroll script;
  std::uint64_t seed = 1;
  Duration step_floor{};  // A whole batch takes at least so long, and a part its share of that.
  Duration give_up = std::chrono::seconds(50);  // The coordinator may be silent so long.
};

// The script does this next.
enum class Action : std::uint8_t {
  Wait,        // It asks again when something has happened.
  Train,       // It trains turn(), and calls end_step().
  Return,      // Its epoch is complete, or flush() is. The model has the steps of all workers.
  Behind,      // The others have trained this epoch. They are in run_epoch().
  ReadModel,   // It copies its model to model(), and calls done().
  WriteModel,  // It copies model() to its model, and calls done().
  Snapshot,    // It copies its model to model(), and calls done() with its state.
  Restore,     // It loads model() and state(), goes on at position(), and calls done().
  Over,        // The run has ended for this worker.
};

// A turn is one optimizer step of one worker.
struct Turn {
  std::uint64_t step = 0;  // With whole batches it may skip steps of other workers.
  protocol::Mode mode = protocol::Mode::Alone;
  bool is_extra = false;  // It trains owed positions. Neither the step nor a schedule moves on.
  Ranges parts;           // It may be empty. Under a code, each one is a pass of its own.
};

// This is the outcome of an exchange of gradients.
enum class Outcome : std::uint8_t {
  Wait,
  Mean,  // gradient() has the weighted mean, and weight() the sum of the weights.
  Void,  // There is no mean. The script ends the step without an update.
};

// The role of one script under split batches. The driver calls step(), and the script calls the
// other methods. Nothing blocks, and the caller serialises all calls. A script's call may queue
// outputs, which the next step() returns.
//
// Invariants:
//   (1) between two steps the script's state is a replica, and position() describes it;
//   (2) a step uses the mean of an exchange whole or not at all;
//   (3) a broken link abandons all rounds, so no message is ever repeated.
class Worker {
 public:
  Worker(WorkerOptions options, BufferPool& pool);
  ~Worker();

  // SaveNow, and StopRequested::saves_cache, make it emit a Save of its replica between two steps.
  // TimerFired{TimerId::Policy} does nothing but fetch the queued outputs.
  Outputs step(Time now, const Input& input);
  bool has_outputs() const { return !outputs_.empty(); }

  // ---- between two steps. The script repeats each call until Train, Return, Behind or Over.

  // The script's loop is in that epoch, and ends before the step `until`.
  Action next(Time now, std::uint64_t epoch, std::uint64_t until);
  // The script has left its loop early. This merges its local steps.
  Action flush(Time now);
  // The script has ended. Its replica stays available until Over.
  Action finish(Time now, bool is_sound);
  void done(Time now, Payload state = nullptr);

  // ---- in a step

  // With Mode::Exact and Mode::Coded the script exchanges gradient() after each backward pass. It
  // calls ready() as Encoder::ready() says, and then await_mean() until that does not say Wait.
  // Under a code it calls await_mean() after the last pass, or as soon as has_outcome().
  void ready(Time now, std::size_t offset, double weight);
  bool has_outcome() const;
  Outcome await_mean(Time now);
  // The caller delays a ready() with offset 0, and end_step(), until this time.
  Time floor() const;
  // `sample` has the same few weights on all workers, or is empty.
  void end_step(Time now, std::vector<float> sample = {});

  std::span<float> gradient() { return vector_; }  // The header comes first (Layout).
  std::span<float> model() { return gradient().subspan(layout_.header()); }
  const Turn& turn() const { return turn_; }
  const protocol::Position& position() const { return position_; }
  Payload state() const;
  double weight() const;
  std::uint64_t run_epoch() const;
  const std::optional<Stop>& ending() const { return ending_; }

 private:
  WorkerOptions options_;
  Layout layout_;
  std::vector<float> vector_;
  Outputs outputs_;
  Turn turn_;
  protocol::Position position_;
  std::optional<Stop> ending_;
};

}  // namespace paceline::core::lockstep
