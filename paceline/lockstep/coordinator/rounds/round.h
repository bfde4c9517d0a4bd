#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <vector>

#include "paceline/audit/attempt.h"
#include "paceline/lockstep/coordinator/recovery/drift.h"
#include "paceline/lockstep/coordinator/recovery/journal.h"
#include "paceline/lockstep/coordinator/state/run_state.h"
#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

// A step in which some workers make audit passes. The others take over their parts.
struct AuditStep {
  std::map<WorkerId, std::uint64_t> shares;
  audit::AuditOrders orders = {};
  double seconds = 0;  // Estimate, without the exchange.
};

// The steps that the workers of a plan make between two reports.
struct Round {
  enum class State : std::uint8_t { Working, Finished, Dropped, Late };
  struct Share {
    std::vector<protocol::Part> parts;
    State state = State::Working;
    bool is_outlier = false;  // The guard has left out its vector.
    bool has_begun = false;   // Its script has begun the step.
    Time began{};             // Earliest start of its work on the open exchange.
    std::uint64_t exchange_nanoseconds = 0;
    double seconds = 0;     // The script's own time, from its report.
    bool is_timed = false;  // Its report has the time of a usual step.
    DriftCheck::Evidence evidence = {};
  };
  // A worker has a complete vector for the open exchange.
  struct Vector {
    protocol::Offer offer;
    Duration worked{};
    bool is_checked = false;
    bool has_gathered = false;
  };
  // AllReduce fills it.
  struct Exchange {
    std::map<WorkerId, Vector> vectors;
    std::uint32_t averaged = 0;        // Means that the coordinator has sent in this attempt.
    std::optional<Time> offered = {};  // Time at which the attempt had all vectors.
    std::map<std::uint32_t, Payload> means = {};  // Kept only with a forwarder.
    float largest_mean = 0;                       // of a merge, in this attempt
  };

  std::uint32_t count(State state) const;
  bool is_working(WorkerId worker) const;
  void retire(WorkerId worker, State state);  // The worker sends nothing more.
  // Deadlines and estimates must know that the messages are larger.
  void expect_final_merge() {
    assign.encoding.bits = std::max(assign.encoding.bits, assign.encoding.final_bits);
  }
  void tell_all(core::Outbox& out, const protocol::Message& message) const;

  protocol::Assign assign;              // Without parts.
  std::optional<AuditStep> audit = {};  // Replaces the first step.
  Time assigned{};
  Layout layout = {};
  Duration timeout{};  // Time limit of a spread attempt after its last Offer.
  std::map<WorkerId, Share> shares = {};
  std::uint32_t committed = 0;  // exchanges
  Exchange exchange = {};       // The next exchange.
  Ranges trained = {};          // Positions that a worker has seen once it finishes the round.
  // The worker that passes on the means of aggregators. Null unless the means are kept.
  std::optional<WorkerId> forwarder = {};
  std::vector<Journal::Exchange> recorded = {};
  bool has_new_sizes = false;  // A worker has had its first part of that size.
  bool measures_mean = false;  // Whether Exchange::largest_mean is needed.
};

// The rounds that some worker has not reported yet, oldest first.
//
// Invariant: a worker that misses a mean loses all later rounds, because its replica differs.
struct OpenRounds {
  static constexpr std::size_t kMaxOpen = 4;

  // Returns null if the worker's message comes too late.
  Round* find(WorkerId worker, const protocol::ExchangeId& exchange);
  void drop(WorkerId worker, std::uint64_t from_round);
  void cancel();  // All workers abandon all rounds.

  const RunState& run;
  std::deque<Round> all = {};
  // Workers that have missed a round, and must leave the plan.
  std::vector<WorkerId> dropped = {};
};

}  // namespace paceline::lockstep
