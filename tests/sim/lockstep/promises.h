#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "paceline/sim/lockstep/checker.h"
#include "tests/sim/lockstep/judge.h"

namespace paceline::sim::lockstep {

// Checks the promises of checked_run.h that span a whole run, also across a resume.
class Promises final : public Checker {
 public:
  explicit Promises(const Setup& setup);  // The setup outlives this object.

  Judge& judge() { return judge_; }
  std::string see(const protocol::Assign& assign) override;
  std::string see_step(const protocol::Position& position) override;
  std::string see_epoch(std::uint64_t epoch, const Model& model) override;
  std::string see_save(const core::Save& save, std::uint64_t id,
                       protocol::Position& position) override;
  bool may_hang() override { return !std::exchange(has_hung_, true); }
  bool has_hung() const override { return has_hung_; }
  void allow_failure() override { may_fail_ = true; }
  void see_result_killed(std::uint64_t trained) override { killed_result_ = trained; }
  std::uint64_t most_trained() const override { return most_trained_; }
  void see_exception() override { has_failed_ = true; }
  std::string check_end(const Outcome& outcome) const override;
  bool has_faults() const override;
  void forget_ids() override { judge_.forget_ids(); }

 private:
  bool may_drop_pushes() const { return setup_.program.garbage || setup_.program.spike > 100; }
  bool must_be_exact() const;
  bool loses_nobody() const;

  const Setup& setup_;
  Judge judge_;
  std::uint64_t most_trained_ = 0;
  std::map<std::uint64_t, std::vector<float>> returns_;  // By epoch.
  bool is_lossy_ = false;
  bool has_whole_batches_ = false;
  bool has_hung_ = false;
  bool has_failed_ = false;
  std::uint64_t killed_result_ = 0;
  bool may_fail_;
};

}  // namespace paceline::sim::lockstep
