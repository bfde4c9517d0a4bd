#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/io.h"
#include "tests/sim/scenario.h"

namespace paceline::sim {

// Checks the part of invariant 1 that a policy cannot see: how far a worker computes ahead, and
// that its pushes tell the truth about it. The SyncChecker and the UpdateChecker rely on that
// truth. Each method returns the broken invariant, or nothing.
class LookaheadChecker {
 public:
  explicit LookaheadChecker(const TestScenario& scenario)
      : bound_(scenario.script ? scenario.script->positions : 4 * scenario.run.batch_size) {
    const std::string name = scenario.policy.substr(0, scenario.policy.find(':'));
    is_allowed_ = (name == "asp" || name == "dssp" || name == "elastic_bsp") &&
                  scenario.policy.find('=') == std::string::npos && scenario.run.code.empty() &&
                  scenario.tables.empty();
  }

  std::string see_pass(WorkerId worker, bool is_main_script, const core::Compute& pass) {
    const protocol::Parameters& head = pass.heads.front();
    Passes& step = steps_[{worker, head.incarnation, pass.step}];
    if (head.step == pass.step) {
      step = {pass.count, std::nullopt};
      return {};
    }
    ++passes_ahead_;
    if (!is_allowed_ || is_main_script)
      return cat("invariant 1: worker ", worker, " computes ahead, but must wait");
    if (head.step + 1 != pass.step)
      return cat("invariant 1: worker ", worker, " computes more than one step ahead");
    const std::uint64_t missing =
        steps_[{worker, head.incarnation, head.step}].samples + step.samples;
    step = {step.samples + pass.count, head.version};
    if (missing <= bound_) return {};
    return cat("invariant 1: the weights of worker ", worker, " lack ", missing,
               " of its samples, and the bound is ", bound_);
  }

  std::string see_push(const protocol::Push& push) {
    const Passes& step = steps_[push.push];
    if (push.earlier_weights != step.earlier_weights || push.samples + push.failed != step.samples)
      return cat("invariant 1: ", to_string(push.push), " names other weights or samples");
    const Passes& next = steps_[{push.push.worker, push.push.incarnation, push.push.step + 1}];
    if (push.begins_next || !next.earlier_weights) return {};
    return cat("invariant 1: ", to_string(push.push), " hides that the next step has begun");
  }

  std::uint64_t passes_ahead() const { return passes_ahead_; }

 private:
  struct Passes {
    std::uint64_t samples = 0;
    std::optional<Version> earlier_weights = {};
  };

  std::uint64_t bound_;
  bool is_allowed_ = false;
  std::map<PushId, Passes> steps_;
  std::uint64_t passes_ahead_ = 0;
};

}  // namespace paceline::sim
