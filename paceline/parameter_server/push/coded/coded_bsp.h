#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/parameter_server/push/codes.h"
#include "paceline/sync/policy_base.h"

namespace paceline::parameter_server::coded {

// BSP under a gradient code (Tandon et al. 2017): the superstep closes as soon as the sum over all
// partitions can be decoded from the pushes present; whoever has not pushed by then is cancelled
// and joins the next one when it has heard of it.
//
// Invariants:
//   (1) an update holds one push of each of a decodable set of workers, by worker id, all from the
//       version that the superstep began with;
//   (2) it falls with the first push that makes the set decodable; a leave never makes it so;
//   (3) after it nobody computes from an older version;
//   (4) a worker that left and came back within a superstep pushes what it pushed already: the
//       second one is dropped.
// Unlike other policies it may make everybody wait: when so many are gone that those who are in
// cannot be decoded, the superstep waits for one to come back.
// Cost: O(log n) a push, and one can_decode().
class CodedBSP final : public sync::PolicyBase {
 public:
  // Without a coding, the ranks of the workers are their numbers in the code.
  explicit CodedBSP(std::shared_ptr<const coding::GradientCode> code, protocol::Coding coding = {})
      : code_(std::move(code)), coding_(std::move(coding)) {}
  std::string spec() const override { return "bsp"; }
  bool applies_whole_supersteps() const override { return true; }

 private:
  sync::Decision joined(WorkerId worker, Time now) override;
  sync::Decision pushed(const PushId& push, Time now) override;
  sync::Decision left(WorkerId worker, Time now) override;

  std::shared_ptr<const coding::GradientCode> code_;
  protocol::Coding coding_;
  std::map<WorkerId, bool> waits_;      // True means that the worker has pushed.
  std::map<WorkerId, PushId> pushes_;   // A push stays when its worker leaves.
  std::vector<std::uint32_t> present_;  // The keys of pushes_, as numbered in the code.
};

}  // namespace paceline::parameter_server::coded
