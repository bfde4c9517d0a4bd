#pragma once

#include <cstdint>
#include <map>

#include "paceline/core/lockstep/planner/choice.h"
#include "paceline/core/outbox.h"

namespace paceline::core::lockstep {

// Measures the link between the coordinator and each worker.
//
// Invariant: a link is unknown while its probes wait or travel.
class Links {
 public:
  Links(Outbox& out, BufferPool& pool) : out_(out), pool_(pool) {}

  bool is_known(WorkerId worker) const { return known_.contains(worker); }
  Link of(WorkerId worker) const { return is_known(worker) ? known_.at(worker) : Link{}; }
  std::uint64_t window_bytes(WorkerId worker) const;  // For a transfer over its link.

  void add_local(WorkerId worker) { known_[worker] = {}; }
  void measure(WorkerId worker, bool is_urgent);  // An urgent probe does not wait for its turn.
  void cancel(WorkerId worker);
  void take(WorkerId worker, const protocol::Probe& answer, std::size_t model_bytes);
  void start_probes();   // Call it on each tick.
  void repeat_probes();  // The coordinator was frozen, so the open probes measure nothing.

 private:
  struct Probing {
    std::size_t bytes = 0;
    double round_trip = 0;
    std::size_t previous_bytes = 0;
    double previous_seconds = 0;
    std::uint64_t number = 0;
    Time sent{};
  };
  void probe(WorkerId worker, Probing probing);

  Outbox& out_;
  BufferPool& pool_;
  std::map<WorkerId, Link> known_;
  std::map<WorkerId, Time> waiting_;  // Deadline of each wait for a turn.
  std::map<WorkerId, Probing> open_;
  std::uint64_t probes_ = 0;
};

}  // namespace paceline::core::lockstep
