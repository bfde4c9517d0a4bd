#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "paceline/core/guard.h"
#include "paceline/core/lockstep/drift.h"
#include "paceline/core/lockstep/exchange.h"
#include "paceline/core/lockstep/members.h"
#include "paceline/core/lockstep/replica.h"

namespace paceline::core::lockstep {

// Assigns rounds, and leads their exchanges until every worker has reported them.
//
// Invariants:
//   (1) between two barriers, each position is in one round at most;
//   (2) a Commit lists each position of its round that the mean lacks;
//   (3) a worker that misses a mean loses all later rounds, because its replica differs;
//   (4) no mean has a vector that the guard has not seen.
class Rounds {
 public:
  // This is what a round has shown.
  struct Closed {
    protocol::Mode mode = protocol::Mode::Alone;
    Compression compression = Compression::Float32;
    std::uint64_t positions = 0;
    std::optional<double> exchange_seconds = {};  // The worker that came last waited so long.
    DriftCheck::Verdict verdict = {};
  };

  // The numbers of rounds begin after `after`.
  Rounds(const protocol::Enroll& script, std::uint64_t after, Members& members, Guard& guard,
         Outbox& out, RunStats& stats, BufferPool& pool);

  bool is_empty() const { return open_.empty(); }
  std::uint64_t next_number() { return ++number_; }
  std::uint64_t next_step() const { return step_; }

  // Goes on from this replica, which all workers of the next plan have. No round may be open.
  void begin_at(const protocol::Position& position, std::uint64_t epoch);
  bool has_room() const;  // The workers may get another round now.
  // Assigns the steps before `until`, as far as a round goes. If there are none, it assigns an
  // extra step for owed positions. Under a code, such steps come first.
  void assign(const Plan& plan, std::uint64_t until);

  // False: the piece does not fit, so its sender is broken.
  bool take(WorkerId worker, const protocol::Piece& piece, const Payload& payload);
  bool take(WorkerId worker, const protocol::Extension& extension, const Payload& payload);
  void take(WorkerId worker, const protocol::Report& report);
  void drop(WorkerId worker);  // It takes no part in any open round.
  void flush();                // Rounds of several steps are to end now.
  void cancel();               // All workers abandon all rounds.

  // Closes the guard's doubt if this replica has seen the samples in question.
  void review(const Ranges& trained);

  // Sends the means that are complete, and returns the rounds that all workers have reported.
  std::vector<Closed> advance();
  // Returns the workers that have fallen out of step since the last call.
  std::vector<WorkerId> take_dropouts() { return std::exchange(dropouts_, {}); }

 private:
  enum class State : std::uint8_t { Working, Finished, Dropped };
  struct Share {
    std::vector<protocol::Part> parts;
    State state = State::Working;
    std::uint64_t steps = 0;  // Its piece has so many steps of the round.
    std::uint64_t exchange_nanoseconds = 0;
    DriftCheck::Evidence evidence = {};
    // The guard must see this last piece of a vector before the reducer gets it.
    std::optional<std::pair<protocol::Piece, Payload>> held = {};
  };
  struct Round {
    protocol::Assign assign;  // It has no parts.
    std::map<WorkerId, Share> shares;
    std::uint32_t committed = 0;  // exchanges
    std::unique_ptr<Reducer> reducer = {};
    std::size_t words = 0;  // So many code words have passed the guard.
    Ranges trained = {};    // A worker that has finished the round has seen these positions.
  };

  void split_step(Round& round, const Plan& plan, std::uint64_t step);
  void deal_partitions(Round& round, const protocol::Coding& coding);
  std::unique_ptr<Reducer> make_reducer(const Round& round, const protocol::Piece& first) const;
  void deal_steps(Round& round, const Plan& plan);
  void add_owed(Share& share, std::uint64_t step, std::uint64_t most);
  void drop(WorkerId worker, std::uint64_t from_round);
  void drop_skipper(WorkerId worker, Round& round);
  void screen(Round& round);
  void doubt(WorkerId worker, const Round& round);
  void reduce(Round& round);
  void commit(Round& round, double weight);
  Closed close(const Round& round);

  Members& members_;
  Guard& guard_;
  Outbox& out_;
  RunStats& stats_;
  BufferPool& pool_;
  std::vector<Tensor> tensors_;
  Layout layout_;
  std::optional<ScriptCode> code_;  // It changes only while no round is open.
  std::uint64_t units_;
  std::uint64_t least_;
  std::uint64_t number_;
  std::uint64_t epoch_ = 0;
  std::uint64_t step_ = 0;  // No round has this step yet.
  Ranges owed_;             // No round has these positions of earlier steps.
  std::deque<Round> open_;
  std::vector<WorkerId> dropouts_;
  bool scales_loss_;
  DriftCheck drift_;
  std::uint64_t doubted_ = 0;  // The guard's doubt is about positions before this one.
};

}  // namespace paceline::core::lockstep
