#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "paceline/sim/lockstep/script.h"
#include "tests/sim/lockstep/collectives.h"
#include "tests/sim/lockstep/judge.h"

namespace paceline::sim::lockstep {

// A Script that does all that its Program says, and checks the assignments that it gets.
class TestScript final : public Script {
 public:
  class Listener {
   public:
    virtual ~Listener() = default;
    virtual void fail(const std::string& what) = 0;  // Ignores an empty text.
    virtual void note(const std::string& text) = 0;
    virtual void stepped(WorkerId worker, Time began, const protocol::Position& position,
                         bool has_trained) = 0;  // A step fails with its exchange.
    virtual bool must_wait(const paceline::lockstep::Assignment& step) = 0;  // See LoopCounter.
    virtual void iterated(const paceline::lockstep::Assignment& step) = 0;  // The loop's body runs.
    virtual bool is_main() = 0;
    virtual void restored(const protocol::Position& before, const protocol::Position& now) = 0;
    virtual void returned(std::uint64_t epoch, const Model& model) = 0;
    virtual void missed(const std::string& what) = 0;  // The first worker skips a validation.
    virtual void ended(bool has_failed) = 0;
    virtual Judge* judge() = 0;   // Null if the learner is another one.
    virtual bool may_hang() = 0;  // True once.
    virtual void join(const protocol::Invitation& group, std::function<void()> on_formed) = 0;
    virtual void all_reduce(const protocol::Invitation& group, double weight,
                            Collectives::Done done) = 0;
  };

  // The references outlive the script.
  TestScript(const Setup& setup, WorkerId id, std::uint64_t process_id, StepClock& clock,
             Learner& learner, Listener& listener, BufferPool& pool);

  // These play the runtime::Watchdog.
  protocol::ScriptActivity activity(Time now) const;
  bool hangs() const { return hung_since_.has_value(); }
  void rescue();
  bool has_ended() const { return has_ended_ && !has_failed_; }

 private:
  using State = bool (TestScript::*)();
  bool go(State state, Duration after = {}) {
    return Script::go(static_cast<Script::State>(state), after);
  }

  bool ask() override;
  bool finish() override;
  bool begin_pass() override;
  bool send_half() override;
  bool end_pass() override;
  bool await_mean() override;
  bool end_step() override;
  void update(double weight) override;
  void compute_gradient() override;
  void restore() override;
  Duration time_of_pass() override;

  bool await_outcome();
  bool validate();
  bool flush();
  bool end_audit();
  bool load();
  bool give_replica() { return serve(worker_.loop().finish(false)); }
  void begin_phase();
  Duration begin_audit_passes();
  Duration compile(std::uint64_t size);
  Duration own_steps(double count) const;
  Duration warm_up();
  Duration evaluation() const;
  void send_answers();
  std::uint64_t sync_step() const;
  bool after_validation(State next);
  bool take_assignment();
  bool is_past_break(std::uint64_t step) const;
  void follow_invitation();
  void start_collective(double weight);
  void spoil(bool is_after_exchange);
  void skip(const paceline::lockstep::Ranges& parts);

  const Setup& setup_;
  const Program& program_;
  Listener& listener_;
  protocol::Position had_;  // The model's position after its last step or restore.
  std::optional<Time> hung_since_;
  Duration longest_load_{};
  Time began_{};  // Start of the step.
  std::uint64_t steps_ = 0;
  std::uint64_t validated_ = 0;              // Step of the last validation.
  FlagHistory reduced_flags_;                // Of the step.
  std::pair<std::uint64_t, float> audited_;  // An audit's number, and its projected weights.
  std::vector<protocol::Message> answers_;   // To the tasks of an audit or a calibration.
  std::set<std::uint64_t> sizes_;
  std::shared_ptr<std::vector<double>> sum_;  // Null unless the open exchange is a collective.
  std::uint64_t group_ = 0;                   // The group that it has joined.
  Duration audit_time_{};                     // Their time in the open step.
  bool is_warm_ = false;
  bool has_ended_ = false;
  bool has_failed_ = false;
};

}  // namespace paceline::sim::lockstep
