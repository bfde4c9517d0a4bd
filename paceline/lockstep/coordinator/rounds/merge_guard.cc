#include "paceline/lockstep/coordinator/rounds/merge_guard.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

constexpr float kMeanOverChange = 8;
constexpr float kNegligibleMean = 1e-20F;  // The codec's bounds do not hold for tiny values.

}  // namespace

MergeGuard::Decision MergeGuard::judge(const protocol::Assign& round, float largest_change,
                                       float largest_mean) {
  const float change = std::max(recent_change_, largest_change);
  if (largest_mean <= kMeanOverChange * change + kNegligibleMean) {
    recent_change_ = std::max(recent_change_ / 2, largest_change);
    return Decision::Commit;
  }
  const std::string refusal =
      cat(kRefusal, " at step ", round.step, ": it would move a weight by ", largest_mean,
          ", and no worker has changed one by more than ", change);
  if (std::exchange(repeated_round_, round.round) == round.round) {
    failure_ = cat(refusal,
                   ". A second attempt was no better, so the run keeps the model without this "
                   "merge. Check the machines, and go on with --resume");
    return Decision::Stop;
  }
  out_.log(std::has_single_bit(++refusals_) ? core::Level::Warning : core::Level::Info,
           cat(refusal, ". The model is unharmed, and the coordinator repeats the merge"));
  return Decision::Repeat;
}

}  // namespace paceline::lockstep
