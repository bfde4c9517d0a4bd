#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "paceline/core/guard.h"
#include "paceline/core/lockstep/coordinator/drift.h"
#include "paceline/core/lockstep/coordinator/elastic_barrier.h"
#include "paceline/core/lockstep/coordinator/members.h"
#include "paceline/core/lockstep/coordinator/merge_guard.h"
#include "paceline/core/lockstep/coordinator/merge_log.h"
#include "paceline/core/lockstep/exchange/aggregator.h"
#include "paceline/core/lockstep/exchange/exchange.h"
#include "paceline/core/lockstep/planner/spread.h"
#include "paceline/core/lockstep/replica.h"

namespace paceline::core::lockstep {

// Assigns rounds, and leads their exchanges until every worker has reported them.
//
// Invariants:
//   (1) between two barriers, each position is in one round at most;
//   (2) a Commit lists each position of its round that the mean lacks;
//   (3) a worker that misses a mean loses all later rounds, because its replica differs;
//   (4) no committed mean has a vector that the guard has not seen, or fails the MergeGuard;
//   (5) a Commit is for the last attempt, and each worker that gets it has all means by then;
//   (6) an exact step that loses a worker is aborted, unless its workers have pinned it.
class Rounds {
 public:
  // What a round has shown.
  struct Closed {
    protocol::Mode mode = protocol::Mode::Alone;
    Encoding encoding = {};
    std::optional<double> exchange_seconds = {};   // Wait of the worker that came last.
    std::map<WorkerId, std::uint64_t> parts = {};  // Positions of each worker that has finished.
    std::uint32_t exchanges = 0;
    DriftCheck::Verdict verdict = {};
    bool is_finite = true;  // False if a worker has reported a norm or a weight that is not.
  };

  Rounds(const protocol::Enroll& script, const Situation& situation, Members& members,
         Journal& journal, MergeLog& merge_log, Guard& guard, Outbox& out, RunStats& stats,
         BufferPool& pool);

  bool is_empty() const { return open_.empty(); }
  std::uint64_t next_step() const { return step_; }

  // Goes on from this replica, which all workers of the next plan have. No round may be open.
  void begin_at(const protocol::Position& position, std::uint64_t epoch);
  bool has_room() const;  // The workers may get another round now.
  // Assigns the steps before `until`, as far as a round goes. If there are none, it assigns an
  // extra step for owed positions. Under a code, such steps come first. With a `witness`, the round
  // goes into the journal or the log of merges. That worker passes on the means of aggregators.
  void assign(const Plan& plan, const std::optional<Spread>& spread, std::uint64_t until,
              std::optional<WorkerId> witness);
  // Returns the run's machines, with only the aggregators that a new round may use.
  std::vector<Machine> machines() const;

  // False: the piece does not fit, so its sender is broken.
  bool take(WorkerId worker, const protocol::Piece& piece, const Payload& payload);
  bool take(WorkerId worker, const protocol::Extension& extension, const Payload& payload);
  bool take(WorkerId worker, const protocol::Mean& mean, const Payload& payload);
  bool take(WorkerId worker, const protocol::Offer& offer);
  void take(WorkerId worker, const protocol::Gathered& gathered);
  void take(WorkerId worker, const protocol::RollCall& call);  // Its script begins the round.
  void take(WorkerId worker, const protocol::Unreachable& unreachable);
  void take(WorkerId worker, const protocol::Report& report);
  void tick();                 // Takes the slices from aggregators that are gone or stuck.
  void drop(WorkerId worker);  // Removes the worker from all open rounds.
  void flush();                // Rounds of several steps are to end now.
  void cancel();               // All workers abandon all rounds.

  // Returns who waits for whom, if the run could go on without the awaited workers.
  std::optional<Holdup> holdup() const;
  // Returns the workers that a code has left so far behind that the next step or barrier would wait
  // for them.
  std::optional<Holdup> outrun() const;
  void excuse(WorkerId worker);  // Nobody waits for it. It keeps the rounds that can do without it.

  // Sends the means that are complete, and returns the rounds that all workers have reported.
  std::vector<Closed> advance();
  // Returns the workers that have fallen out of step since the last call.
  std::vector<WorkerId> take_dropouts() { return std::exchange(dropouts_, {}); }
  // Why the run cannot go on, after a merge that stays too large.
  const std::optional<std::string>& failure() const { return merge_guard_.failure(); }

 private:
  static constexpr std::size_t kMaxOpenRounds = 4;

  // A slot of a code is vacant if its worker was late before the round.
  enum class State : std::uint8_t { Working, Finished, Dropped, Late, Vacant };
  struct Share {
    std::vector<protocol::Part> parts;
    State state = State::Working;
    bool has_begun = false;
    Time began{};  // Earliest start of its work on the open exchange.
    std::uint64_t exchange_nanoseconds = 0;
    DriftCheck::Evidence evidence = {};
  };
  // A worker has a complete vector or code word for the open exchange.
  struct Vector {
    protocol::Offer offer;
    Duration worked{};
    bool is_screened = false;
    Payload word = {};  // The guard must see a code word before the reducer gets it.
    bool has_gathered = false;
  };
  struct Exchange {
    std::map<WorkerId, Vector> vectors;
    std::unique_ptr<Reducer> reducer = {};  // Null without a code.
    std::uint32_t averaged = 0;             // Means that the coordinator has sent in this attempt.
    std::optional<Time> offered = {};       // Time at which the attempt had all vectors.
    std::map<std::uint32_t, Payload> means = {};  // Kept only with a witness.
    float largest_mean = 0;                       // of a merge, in this attempt
  };
  struct Round {
    protocol::Assign assign;  // Without parts.
    Layout layout = {};
    Duration patience{};  // Time limit of a spread attempt after its last Offer.
    std::map<WorkerId, Share> shares = {};
    std::uint32_t committed = 0;  // exchanges
    Exchange exchange = {};       // The next exchange.
    Ranges trained = {};          // Positions that a worker has seen once it finishes the round.
    std::optional<WorkerId> witness = {};  // Null unless the means are kept.
    std::vector<Journal::Exchange> recorded = {};
  };

  void split_step(Round& round, const Plan& plan, std::uint64_t step);
  void deal_partitions(Round& round, const protocol::Coding& coding);
  void deal_steps(Round& round, const Plan& plan);
  void deal_owed(Round& round, const Plan& plan);
  protocol::Range first_owed() const;
  void add_owed(Share& share, std::uint64_t step, std::uint64_t most);
  void drop(WorkerId worker, std::uint64_t from_round);
  void drop_skipper(WorkerId worker, Round& round);
  Round* find_open(WorkerId worker, const protocol::ExchangeId& exchange);
  bool take_word(WorkerId worker, Round& round, const protocol::Piece& piece, const Payload& word);
  bool add_vector(WorkerId worker, Round& round, const protocol::Offer& offer, Payload word);
  void screen(Round& round);
  void doubt(WorkerId worker, const Round& round);
  void decode(Round& round);
  void settle(Round& round);
  bool admits_merge(Round& round);
  bool lacks_a_worker(Round& round);
  bool can_abort(const Round& round) const;
  void abort(Round& first);
  std::optional<Holdup> holdup_in_step(const Round& round) const;
  std::optional<Holdup> holdup_in_merge(const Round& round) const;
  bool is_main_stalled(const Round& round) const;
  void reroute(Round& round);
  void take_slices_from(const std::function<bool(NodeId)>& is_lost);
  std::uint32_t working(const Round& round) const;
  void tell_all(const Round& round, const protocol::Message& message, const Payload& payload = {});
  void commit(Round& round, double weight);
  // Closes the guard's doubt once other workers have trained the samples in question.
  void review(const Round& closed);
  void record(Round& round);
  Closed close(const Round& round);

  Members& members_;
  Journal& journal_;
  MergeLog& merge_log_;
  Guard& guard_;
  Outbox& out_;
  RunStats& stats_;
  BufferPool& pool_;
  std::vector<Tensor> tensors_;
  Layout layout_;
  std::optional<ScriptCode> code_;  // Changes only while no round is open.
  std::uint64_t units_;
  const Situation& situation_;
  const sync::Batching& batch_ = situation_.batch;
  std::uint64_t aborted_ = 0;  // The newest round that was aborted.
  std::uint64_t epoch_ = 0;
  std::uint64_t epoch_start_ = 0;  // First step that was assigned in the epoch.
  std::uint64_t closed_ = 0;       // Step of the last sync point.
  std::uint64_t step_ = 0;         // First step that no round has yet.
  Ranges owed_;                    // Positions of earlier steps that no round has.
  std::deque<Round> open_;
  Averager averager_{out_, pool_};
  Aggregators aggregators_{out_};
  std::vector<WorkerId> dropouts_;
  DriftCheck drift_;
  MergeGuard merge_guard_{out_};
  std::uint64_t doubted_ = 0;  // End of the positions that the guard doubts.
};

}  // namespace paceline::core::lockstep
