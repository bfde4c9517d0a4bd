#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <string>

#include "paceline/core/lockstep/worker/worker.h"
#include "paceline/sim/lockstep/collectives.h"
#include "paceline/sim/lockstep/model.h"

namespace paceline::sim::lockstep {

// A Script calls its worker as the Python package does. Each of its states is a method, which
// returns false if the script must wait for its worker.
class Script {
 public:
  class Listener {
   public:
    virtual ~Listener() = default;
    virtual void fail(const std::string& what) = 0;  // Ignores an empty text.
    virtual void note(const std::string& text) = 0;
    virtual void stepped(WorkerId worker, Time began, const protocol::Position& position,
                         bool has_trained) = 0;  // A step is void if its exchange has failed.
    virtual void restored(const protocol::Position& before, const protocol::Position& now) = 0;
    virtual void returned(std::uint64_t epoch, const Model& model) = 0;
    virtual void missed(const std::string& what) = 0;  // The first worker skips a validation.
    virtual void ended(bool has_failed) = 0;
    virtual bool may_hang() = 0;  // True once.
    virtual void all_reduce(const protocol::Group& group, double weight,
                            Collectives::Done done) = 0;
  };

  // The references outlive the script.
  Script(const Setup& setup, WorkerId id, std::uint64_t process_id, StepClock& clock,
         Learner& learner, Listener& listener, BufferPool& pool);

  core::lockstep::Worker& worker() { return worker_; }
  // Runs until the script waits. Returns when it goes on by itself, or null.
  std::optional<Time> advance(Time now);

  // These play the runtime::Watchdog.
  protocol::Activity activity(Time now) const;
  bool hangs() const { return hung_since_.has_value(); }
  void rescue();
  bool has_ended() const { return has_ended_ && !has_failed_; }

 private:
  using State = bool (Script::*)();
  // A checkpoint has this besides the model.
  struct Loop {
    std::uint64_t epoch = 0;
    std::uint64_t first = 0;  // First step of the epoch.
    float momentum = 0;
  };

  bool ask();
  bool validate();
  bool flush();
  bool finish();
  bool end_epoch();
  bool end_audit();
  bool copy();
  bool merge();
  bool load();
  bool begin_pass();
  bool give_replica() { return serve(worker_.loop().finish(false)); }
  bool send_half();
  bool end_pass();
  bool await_mean();
  bool end_exchange();
  bool end_step();
  bool rest() { return false; }

  bool go(State state, Duration after = {});
  bool serve(core::lockstep::Action action);
  void begin_phase();
  Duration begin_readings();
  Duration compile(std::uint64_t size);
  void send_sketches();
  std::uint64_t sync_step() const;
  bool after_validation(State next);
  bool begin_step();
  bool is_shared() const { return core::lockstep::exchanges_gradients(worker_.script().turn.mode); }
  bool is_past_break(std::uint64_t step) const;
  core::lockstep::Ranges parts_of_pass() const;
  protocol::Vote vote() const;
  void start_collective(double weight);
  void sketch_gradient();
  bool rebuild_gradient();
  void spoil(bool is_after_exchange);
  void update(double weight);
  void check(std::string wrong);

  const Setup& setup_;
  const Program& program_;
  WorkerId id_;
  StepClock& clock_;
  Learner& learner_;
  Listener& listener_;
  BufferPool& pool_;
  protocol::Enroll script_;
  core::lockstep::Worker worker_;
  Model model_;
  std::vector<float> base_;
  Loop loop_;
  protocol::Position had_;  // The model's position after its last step or restore.

  State state_ = &Script::ask;
  State after_copy_ = nullptr;
  core::lockstep::Action copying_ = core::lockstep::Action::Wait;
  Time now_{};
  Time busy_since_{};
  Time busy_until_{};
  std::optional<Time> hung_since_;
  Duration longest_load_{};
  Time began_{};     // Start of the step.
  Duration half_{};  // Duration of half the pass.
  std::uint64_t steps_ = 0;
  std::uint64_t validated_ = 0;  // Step of the last validation.
  std::uint32_t exchanges_ = 0;
  std::size_t passes_ = 0;                   // Under a code an exchange has several.
  Tallies tallies_;                          // Of the step.
  std::pair<std::uint64_t, float> audited_;  // Number of the audit, and a sketch of its weights.
  std::vector<protocol::Sketch> sketches_;
  std::set<std::uint64_t> sizes_;
  std::shared_ptr<std::vector<double>> sum_;  // Null unless the open exchange is a collective.
  bool is_void_ = false;
  bool has_ended_ = false;
  bool has_failed_ = false;
};

}  // namespace paceline::sim::lockstep
