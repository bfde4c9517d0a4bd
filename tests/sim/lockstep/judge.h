#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/sim/lockstep/model.h"
#include "tests/sim/lockstep/setup.h"

namespace paceline::sim::lockstep {

using FlagHistory = std::vector<protocol::ReducedFlags>;

// The Judge trains a Model, and checks each replica against invariants 6, 13 and 14
// (checked_run.h).
//
// A replica shows how it was trained. Before its padding, it has
//   - a few weights with a nonlinear optimizer, which show the order and the size of the steps;
//   - a counter for each position, which a step raises by 1, and a merge by a fraction;
//   - a tag for each position, which is the counter times the number of the attempt. So a merge of
//     two attempts has a tag that is not an integer multiple of its counter.
class Judge final : public Learner {
 public:
  // `has_faults` is false if the run loses no worker and no link.
  Judge(const Program& program, bool has_faults);

  std::vector<Tensor> tensors() const override;
  Model first_model(std::uint64_t seed) override;
  void gradient(const Model& model, const paceline::lockstep::Ranges& parts, bool is_last,
                bool is_shared, std::span<float> gradient) override;
  void update(Model& model, std::span<const float> gradient, double weight,
              std::uint64_t step) override;
  void skipped(const paceline::lockstep::Ranges& parts);
  void see(const protocol::Assign& assign);

  // A resumed or forked run repeats its round numbers.
  void forget_ids() {
    sums_.clear();
    reduced_flags_.clear();
  }

  static bool is_garbage(std::span<const float> model);

  // These return what is wrong, or nothing.
  std::string check(std::span<const float> model, const protocol::Position& position) override;
  std::string check_flags(const FlagHistory& history, const protocol::Position& position);
  std::string check_id(std::span<const float> model, const protocol::Position& position);

 private:
  std::string check_counters(std::span<const float> model,
                             const protocol::Position& position) const;

  const Program& program_;
  bool has_faults_;
  std::size_t counters_;
  float tolerance_ = 1e-4F;  // Largest distance of a weight from that of the script alone.
  bool is_rounded_ = false;  // A vector was compressed, so the counters mean nothing.
  std::vector<std::uint32_t> attempts_;
  std::vector<bool> may_lack_;             // Positions that a script has skipped on purpose.
  std::vector<std::vector<float>> alone_;  // [steps + 1] Weights of the script alone.
  std::map<std::pair<std::uint64_t, std::uint64_t>, double> sums_;  // by the id and the step
  std::map<std::pair<std::uint64_t, std::uint64_t>, FlagHistory> reduced_flags_;
};

}  // namespace paceline::sim::lockstep
