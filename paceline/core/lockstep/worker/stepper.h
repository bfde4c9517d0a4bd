#pragma once

#include <algorithm>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/core/lockstep/exchange/coded.h"
#include "paceline/core/lockstep/replica.h"
#include "paceline/core/lockstep/worker/merger.h"

namespace paceline::core::lockstep {

// What the script does next.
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
  Check,       // It tests the slicing in turns that change nothing, and calls add_finding().
  // Like ReadModel, but a parameter may stay nearer to base(), because only change_bits() travel.
  ReadChange,
  // It adds model() to its model, and calls done(). Where that is -0.0, base() has not moved
  // either.
  CorrectModel,
};

// A turn is one optimizer step of one worker.
struct Turn {
  std::uint64_t step = 0;  // With whole batches it may skip steps of other workers.
  protocol::Mode mode = protocol::Mode::Alone;
  bool is_extra = false;     // It trains owed positions. Neither the step nor a schedule moves on.
  Ranges parts;              // May be empty. Under a code, each part is a pass of its own.
  bool is_screened = false;  // The script calls may_apply().
  bool has_scaler = false;   // As in protocol::Overflow.
  bool is_replay = false;    // Other workers have made the step. It has their means, and no parts.
  protocol::PartRule rule = {};
  Compression compression = Compression::Float32;
  double share = 1;  // With whole batches, the worker's share of the round's steps.
};

// The outcome of an exchange of gradients.
enum class Outcome : std::uint8_t {
  Wait,
  Mean,  // gradient() has the weighted mean, and weight() the sum of the weights.
  Void,  // There is no mean. The script makes no update, and aborts the step unless it is pinned.
};

// A GradScaler lets gradients overflow on purpose, but only a few times in a row.
class OverflowFilter {
 public:
  // Returns the norm, or 0 for an overflow that is no reason for doubt.
  double operator()(double norm, bool allows_overflow);

 private:
  std::uint32_t overflows_ = 0;  // in a row
};

// Leads a script through the rounds that its worker has been assigned, and keeps its position.
// Worker explains the methods that have the same name there.
//
// Invariants:
//   (1) between two steps the script's state is a replica, and position() describes it;
//   (2) a step uses the mean of an exchange whole or not at all;
//   (3) one merge travels at most, while the script trains the next round;
//   (4) an aborted step leaves the position as it was.
class Stepper {
 public:
  Stepper(const protocol::Enroll& script, bool keeps_origin, Outbox& out, BufferPool& pool);

  // ---- from the coordinator. False: the message does not fit.
  bool take(const protocol::Assign& assign);
  bool take(const protocol::Reroute& reroute);
  void take(const protocol::Finding& finding);  // Sets Turn::rule for a check.
  void take(const protocol::Commit& commit);
  void take(const protocol::Extend& question);
  bool take(const protocol::Merged& merged, const Payload& mean) {
    return merger_.take(merged, mean);
  }
  void abandon(std::uint64_t from_round);
  // The next exchange does not follow the last one, so nobody may feed that one's errors back.
  void forget_rounding_errors() { committed_ = 0; }

  // ---- from the owners of pieces
  bool take(NodeId owner, const protocol::Mean& mean, const Payload& payload);
  void close_links() { links_.keep({}); }
  // A new phase goes on from this position, with weights that no other worker has.
  void begin_at(protocol::Position position) {
    position_ = std::move(position);
    make_private();
  }
  void link_up(NodeId aggregator);
  void link_down(NodeId aggregator);  // Also closes a link that is up.
  void tick();

  // ---- between two steps

  // Returns what the merges need next, or null. Call done() after the copy.
  std::optional<Action> merge();
  // Returns Train, Wait, Return if the next step is not before `until`, or a copy.
  Action begin_step(std::uint64_t until);
  // False: the script's model is not finite.
  bool done();
  // Ends a round of local steps that has begun, so that its steps are merged.
  void cut();
  // The script has not made the step that it was given.
  void withdraw_step();
  bool has_unmerged_steps() const;
  void restore(const protocol::Position& position, std::uint64_t number);
  void release(std::uint64_t round) { assigned_ = std::max(assigned_, round); }
  void set_epoch(std::uint64_t epoch) { position_.epoch = epoch; }

  // ---- in a step
  void ready(std::size_t offset, double weight);
  bool may_apply(double norm);
  bool has_outcome() const;
  Outcome await_mean();
  Time floor(Duration of_a_batch) const;
  void end_step(std::vector<float> sample);
  void pin_step();
  void abort_step();
  void count_overhead(Duration overhead);  // in a step, or for a merge

  bool is_in_step() const { return step_.has_value(); }
  bool awaits_origin() const { return copy_ == Copy::Origin; }
  bool has_rounds() const { return !rounds_.empty(); }
  protocol::Report report() const;             // The worker adds what it knows of the script.
  void forget_refusal() { refusal_.reset(); }  // The coordinator knows of it.
  std::span<float> gradient() { return vector_; }
  std::span<float> model() { return gradient().subspan(layout_.header()); }
  const Turn& turn() const { return turn_; }
  const protocol::Position& position() const { return position_; }
  double weight() const { return weight_; }
  std::span<const float> base() const;  // Without the header. Empty if there is none.
  std::uint64_t base_id() const { return merger_.id(); }
  double change_bits() const;

 private:
  struct Round {
    protocol::Assign assign;
    Layout layout;  // Sliced for the round.
    Time assigned{};
    bool is_lone = false;  // It was assigned to this worker only.
    Duration overhead{};
    std::uint64_t passed = 0;    // Steps of the round that the script has passed.
    std::uint64_t computed = 0;  // positions
    std::vector<std::pair<Duration, std::uint64_t>> times = {};  // Each step's time and positions.
    double norm = 0;                                             // Largest norm of its gradients.
    bool is_cut = false;
    std::optional<Time> pushed = {};             // Time at which its change of the model left.
    std::shared_ptr<PlainEncoder> encoder = {};  // Sends that change, or the step's gradient.

    bool is_over() const { return is_cut || passed == assign.steps; }
  };
  struct Inbound {
    std::map<std::uint32_t, Payload> means;  // Pieces that are not unpacked yet.
    std::optional<protocol::Commit> commit;
    Time committed{};
  };
  struct OpenStep {
    protocol::Assign assign;  // Without parts. Outlives an abandoned round.
    Layout layout = {};
    Time began{};
    Time pass_began{};
    std::size_t passes = 0;     // Number of complete vectors.
    bool is_overtaken = false;  // Under a code, the mean has come before the last pass ended.
    std::uint32_t exchanges = 0;
    std::shared_ptr<Encoder> encoder = {};
    std::size_t measured = 0;  // Floats at the end of the vector that are in `squares`.
    double squares = 0;        // Sum of squares of the measured floats.
    std::optional<Time> waits_since = {};
    Duration waited{};
    Duration overhead{};
    Ranges missing = {};
    bool is_void = false;
    bool is_pinned = false;
  };
  enum class Copy : std::uint8_t {
    Origin,      // reads the first weights
    Base,        // reads the weights from which the merges begin
    Change,      // reads them for a push
    Correction,  // adds the mean, without the worker's own part of it
    Unsent,      // reads them before they are replaced
    Merged,      // writes the base
    Return,      // adds the unsent change, because the worker trains alone
  };

  Round* find(std::uint64_t round);
  Round* current();  // The first round that is not pushed.
  const protocol::Commit* commit_of(const protocol::ExchangeId& exchange) const;
  std::set<NodeId> owners() const;  // of all rounds
  std::shared_ptr<Encoder> make_encoder(bool is_coded);
  void measure(std::size_t offset, double weight);
  void skip_steps_of_others(Round& round);
  bool push(Round& round);
  void add_correction();
  void end_merge(std::uint64_t weights);
  void note_trained(const protocol::Assign& assign, const Ranges& missing);
  void finish_first_round();
  void make_private() { position_.weights = position_.optimizer = ids_.next(); }

  Outbox& out_;
  BufferPool& pool_;
  std::uint64_t units_;
  bool is_open_ended_;  // The script finds the end of an epoch only when it gets there.
  std::vector<Tensor> tensors_;
  Layout layout_;
  std::optional<ScriptCode> code_;  // The code of the rounds in `rounds_`, if any.
  Rng ids_;
  std::vector<float> vector_;
  protocol::Position position_;

  AggregatorLinks links_{out_};
  std::deque<Round> rounds_;
  std::uint64_t assigned_ = 0;  // The newest round.
  protocol::Report finished_;   // Report of the round that was finished last.
  std::map<protocol::ExchangeId, Inbound> inbound_;
  std::optional<OpenStep> step_;
  Turn turn_;
  double weight_ = 0;
  OverflowFilter overflows_;
  double largest_norm_ = 0;  // Of the gradients that the script has applied.
  std::optional<std::pair<std::uint64_t, double>> refusal_;  // The round and the norm.
  Time ended_{};                                             // End of the last step.
  Duration after_exchange_{};  // Time from that step's last mean to its end.

  ErrorFeedback feedback_;       // for gradients
  std::uint64_t committed_ = 0;  // Id of the last committed attempt.

  Merger merger_;
  Copy copy_;                    // Purpose for which the script copies its model.
  std::uint64_t pushed_id_ = 0;  // Id of the replica's weights at the last push.
};

}  // namespace paceline::core::lockstep
