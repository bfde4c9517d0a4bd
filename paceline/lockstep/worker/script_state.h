#pragma once

#include <cstdint>
#include <cstdlib>
#include <memory>
#include <new>
#include <span>

#include "paceline/base/random.h"
#include "paceline/lockstep/replica.h"
#include "paceline/lockstep/worker/merger.h"
#include "paceline/lockstep/worker/norm_limit.h"

namespace paceline::lockstep {

// What the script does next.
enum class Action : std::uint8_t {
  Wait,            // It asks again when something has happened.
  Train,           // It trains its Assignment, and calls end_step().
  Return,          // Its epoch is complete, or flush() is. The model has the steps of all workers.
  Behind,          // The others have trained this epoch. They are in run_epoch().
  Merge,           // It carries out the Merger's task(), and calls end_task().
  Snapshot,        // It calls done() with its model and its state.
  Restore,         // It loads restoring(), goes on at `position`, and calls done().
  Over,            // The run has ended for this worker.
  Audit,           // It computes the tasks of Assignment::audit without changing anything.
  BriefSnapshot,   // It calls done() with the essential part of its state.
  ResultSnapshot,  // The same with its model.
  Calibrate,       // It only times the tasks of Assignment::audit, without changing anything.
};

constexpr bool is_snapshot(Action action) {
  return action == Action::Snapshot || action == Action::BriefSnapshot ||
         action == Action::ResultSnapshot;
}

// What the script's base has to do with a Snapshot or a Restore.
enum class BaseRole : std::uint8_t {
  None,
  // The snapshot takes its weights from the base, which is more precise than 16-bit weights.
  Source,
  Target,  // The restored model becomes the base too.
};

// One worker's work in one step. Python has a class of the same name.
struct Assignment {
  std::uint64_t step = 0;
  protocol::Mode mode = protocol::Mode::Alone;
  bool is_extra = false;     // It trains the backlog. Neither the step nor a schedule moves on.
  Ranges parts;              // May be empty.
  bool checks_norm = false;  // The script calls may_apply().
  bool has_scaler = false;   // As in protocol::Overflow.
  bool is_replay = false;    // Other workers have made the step. It has their means, and no parts.
  protocol::PartRule rule = {};
  std::uint64_t group = 0;  // The group that all-reduces this step, or 0.
  protocol::Audit audit = {};
  bool is_compared = false;  // The norm for may_apply() is only compared with those of the others.
};

// What a script shares with its worker, and what one round leaves to the next. Drivers write only
// the vector. Between two steps the script's state is a replica, and `position` describes it.
struct ScriptState {
  ScriptState(const protocol::Enroll& script, BufferPool& pool,
              processing::Processor& kernels = processing::serial_processor())
      : processor(kernels),
        global_batch(script.global_batch),
        last_step(script.last_step),
        is_open_ended(script.epoch_steps == 0),
        has_short_steps(script.samples == 0 && script.epoch_steps > 1),
        layout(script.tensors),
        ids(script.process_id),
        merger(layout, pool) {
    if (!memory) throw std::bad_alloc();
    vector = {static_cast<float*>(memory.get()), layout.size()};
    make_private();
  }

  std::span<float> model() { return vector.subspan(layout.header()); }
  // Gives the replica ids that no other worker has.
  void make_private() { position.weights = position.optimizer = ids.next(); }
  void add_trained(const Ranges& covers, const Ranges& missing) {
    Ranges trained;
    for (const protocol::Range& range : covers) add(trained, range);
    for (const protocol::Range& range : missing) remove(trained, range);
    for (const protocol::Range& range : trained) add(position.trained, range);
  }

  processing::Processor& processor;
  const std::uint64_t global_batch;
  const std::uint64_t last_step;  // As in protocol::Enroll.
  const bool is_open_ended;       // The script finds the end of an epoch only when it gets there.
  const bool has_short_steps;     // An epoch's last step may have fewer samples than the others.
  const Layout layout;
  // calloc() touches no page of a large vector, and only synchronous steps use it.
  const std::unique_ptr<void, void (*)(void*)> memory{std::calloc(layout.size(), sizeof(float)),
                                                      std::free};
  std::span<float> vector;  // The header, and then a gradient.
  Rng ids;
  protocol::Position position;
  bool is_behind = false;       // The script passes epochs, and its position stays where it was.
  std::uint64_t epoch_end = 0;  // First step after the script's epoch.
  Assignment assignment;
  protocol::Commit commit;     // Of the last mean gradient.
  protocol::Invitation group;  // The script leaves any other group.
  protocol::GroupStore store;  // The last one, which may belong to an earlier group.
  // A group in which the script has begun an all-reduce that is not committed. The backend would
  // match the next one with the wrong call of the others.
  std::uint64_t busy_group = 0;
  Merger merger;
  BaseRole base_role = BaseRole::None;
  NormLimit norm_limit;
  Time step_ended{};
  Duration after_exchange{};  // The script's time after its last mean.
};

}  // namespace paceline::lockstep
