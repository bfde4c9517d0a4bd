#pragma once

#include "paceline/lockstep/worker/stepper.h"

namespace paceline::lockstep {

// Mode::Local. The script makes the round's steps by itself. The worker then pushes the change of
// the model, and the script trains the next round until the mean corrects it (merger.h).
//
// A script that leaves its loop sends final messages, which are larger, until a merge has one
// from each worker. So its model has what the others had not sent.
//
// Invariant: a committed merge reaches the script, even if the round is abandoned.
class MergeStepper final : public Stepper {
 public:
  using Stepper::Stepper;

  bool is_over() const override { return is_cut_ || Stepper::is_over(); }
  bool is_finished() const override { return stage_ == Stage::Finished; }
  bool abandon() override { return !is_committed() && Stepper::abandon(); }
  bool needs_base() const;
  bool has_unmerged_steps() const { return passed_ > 0 || is_cut_; }
  // The script may then train the next round.
  bool is_pushed() const { return stage_ >= Stage::Pushed; }
  // Ends a round that has begun, so that its steps are merged.
  void cut() { is_cut_ |= passed_ > 0; }
  void close();  // Ends the first round even before its steps, if changes are unsent.
  void on_commit();
  bool advance();  // Returns false if the script's model is not finite.
  void count_overhead(Duration overhead) override {
    (step_ ? step_->overhead : overhead_) += overhead;
  }
  bool end_step(std::vector<float> sample) override;

 private:
  enum class Stage : std::uint8_t { Trains, Encodes, Pushed, Finished };

  bool is_committed() const { return is_pushed() && exchange_->committed(0) != nullptr; }
  std::uint64_t merged_id() const { return common_id(assign().round, 1); }
  void encode();
  bool push();
  void finish();

  const bool is_lone_ = !exchange_->has_peers();  // It was assigned to this worker only.
  Stage stage_ = Stage::Trains;
  bool is_cut_ = false;
  protocol::Bucket head_;
  std::shared_ptr<DeltaWriter> change_;
  Time pushed_{};
  std::uint64_t pushed_weights_ = 0;  // id
};

}  // namespace paceline::lockstep
