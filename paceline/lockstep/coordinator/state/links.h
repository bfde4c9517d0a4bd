#pragma once

#include <cmath>
#include <cstdint>
#include <map>

#include "paceline/core/outbox.h"
#include "paceline/lockstep/planner/choice.h"

namespace paceline::lockstep {

// Estimates the link between the coordinator and each worker. The planner needs that before the
// first exchange, because one gradient may block a slow link for minutes. A measurement is a series
// of growing probes. Other traffic can slow a probe down, but never speed it up. So a faster result
// counts at once, and a slower one only after a second measurement.
//
// Invariants: (1) a link is unknown until its first measurement ends; (2) one measurement can make
// a known link faster, but not slower; (3) confirmed links are probed for 3% of the time at most.
class Links {
 public:
  Links(core::Outbox& out, BufferPool& pool) : out_(out), pool_(pool) {}

  bool is_known(WorkerId worker) const { return known_.contains(worker); }
  bool is_probed(WorkerId id) const { return waiting_.contains(id) || open_.contains(id); }
  Link of(WorkerId worker) const { return is_known(worker) ? known_.at(worker).link : Link{}; }
  std::uint64_t window_bytes(WorkerId worker) const;  // For a transfer over its link.

  void add_local(WorkerId worker) { known_[worker] = {}; }
  // Takes the figures that the worker's host has measured when it joined. Reviews check them.
  void add_measured(WorkerId worker, const core::Machine& host);
  void measure(WorkerId worker, bool is_urgent);  // An urgent probe does not wait for its turn.
  // A script that is still starting slows its probes down. Call this once it is ready. It measures
  // again if the model is large enough for the error to matter, and the link fast enough to be
  // measured quickly.
  void confirm(WorkerId worker, std::size_t model_bytes);
  void cancel(WorkerId worker);
  // Measures a known link again, if that is due. Exchanges share a busy link with the probes.
  void review(WorkerId worker, bool is_busy);
  void slow_down(WorkerId worker, double factor);  // Real traffic has taken that much longer.
  // Returns true if a known link has turned out far faster or slower.
  bool take(WorkerId worker, const protocol::Probe& answer, std::size_t model_bytes);
  void start_probes();   // Call it on each tick.
  void repeat_probes();  // The coordinator was frozen, so the open probes measure nothing.

 private:
  struct Known {
    Link link;
    Link last;  // The newest evidence.
    Time due{};
    std::uint32_t reviews = 0;
  };
  struct Probing {
    Time began{};
    bool is_busy = false;
    std::size_t bytes = 0;
    double round_trip = HUGE_VAL;
    double seconds = HUGE_VAL;  // Shortest time of this size.
    std::size_t previous_bytes = 0;
    double previous_seconds = 0;
    std::uint64_t number = 0;
    Time sent{};
  };
  void probe(WorkerId worker, Probing probing);
  void grow(WorkerId worker, Probing probing, double bytes);
  bool conclude(WorkerId worker, const Probing& last);

  core::Outbox& out_;
  BufferPool& pool_;
  std::map<WorkerId, Known> known_;
  std::map<WorkerId, Time> waiting_;  // Deadline of each wait for a turn.
  std::map<WorkerId, Probing> open_;
  std::uint64_t probes_ = 0;
};

}  // namespace paceline::lockstep
