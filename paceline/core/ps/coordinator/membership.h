#pragma once

#include <cstdint>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"

namespace paceline::core::ps {

// Membership knows which workers are in the run. A worker's slot keeps its id. Each admission gives
// the worker a new incarnation, so the coordinator recognises messages from an earlier one.
//
// Invariants:
//   (1) incarnations are handed out in rising order, each once, over all workers;
//   (2) a process whose slot another one took never gets it back: two processes started for one
//       slot do not take turns.
class Membership {
 public:
  enum class Verdict : std::uint8_t {
    Admitted,  // The worker begins a new incarnation.
    Repeated,  // The current incarnation has repeated its request.
    Stale,     // An earlier request of the current process has arrived late.
    Replaced,  // The process has lost its slot to another one.
  };
  struct Admission {
    Verdict verdict = Verdict::Stale;
    Incarnation incarnation = 0;  // 0 if the verdict is Stale or Replaced.
  };

  // Numbers further incarnations from `last` + 1.
  void begin_after(Incarnation last) { last_incarnation_ = last; }

  // `worker` must be below the run's number of workers, because slots are made up to the highest
  // id. A process draws `process_id` when it starts, and raises `attempt` with each request to
  // join. A new request of a member ends its current incarnation.
  Admission admit(WorkerId worker, std::uint64_t process_id, std::uint64_t attempt, Time now);

  // A worker that was just admitted goes on in an incarnation of an earlier coordinator.
  void adopt(WorkerId worker, Incarnation earlier) { slots_[worker.value].incarnation = earlier; }

  // Returns false if the worker was not in.
  bool leave(WorkerId worker);

  bool is_in(WorkerId worker) const { return incarnation(worker) != 0; }
  // Returns 0 if the worker is not in.
  Incarnation incarnation(WorkerId worker) const;
  bool is_current(WorkerId worker, Incarnation incarnation) const {
    return incarnation != 0 && this->incarnation(worker) == incarnation;
  }

  std::vector<WorkerId> members() const;  // Sorted by id.
  std::size_t count() const { return count_; }

  void heard(WorkerId worker, Time now);
  // Returns the members that have been silent for longer than `limit`, sorted by id.
  std::vector<WorkerId> silent(Time now, Duration limit) const;
  // Returns the time since which the most silent member has been silent, or `now` without members.
  Time oldest_heard(Time now) const;

 private:
  struct Slot {
    Incarnation incarnation = 0;  // 0 while the slot is empty.
    std::uint64_t process_id = 0;
    std::uint64_t attempt = 0;
    Time heard{};
    std::vector<std::uint64_t> replaced;  // The last processes that lost this slot.
  };
  static constexpr std::size_t kMaxReplaced = 16;

  const Slot* find(WorkerId worker) const {
    return worker.value < slots_.size() ? &slots_[worker.value] : nullptr;
  }

  std::vector<Slot> slots_;  // [workers] Grows when a worker asks to join.
  std::size_t count_ = 0;    // members
  Incarnation last_incarnation_ = 0;
};

}  // namespace paceline::core::ps
