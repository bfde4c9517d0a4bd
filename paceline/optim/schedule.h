#pragma once

#include <string_view>
#include <vector>

#include "paceline/base/result.h"

// The learning rate of a run depends only on the applied share of the sample budget (0 to 1). So it
// is the same for every policy and any number of workers.
namespace paceline::optim {

enum class ScheduleName { Constant, Step, Cosine };

struct Schedule {
  ScheduleName name = ScheduleName::Constant;
  std::vector<double> at = {};  // step: shares where the learning rate falls; rising, within (0, 1)
  double factor = 0.1;          // step: multiplies the learning rate at each of these shares; > 0
  // Share of the budget over which the learning rate rises linearly from a tenth of its scheduled
  // value to the full value. It does not start at 0, so that the first update also moves the
  // parameters. 0 <= warmup < 1.
  double warmup = 0;

  bool operator==(const Schedule&) const = default;
};

// Accepts "constant", "step" and "cosine". Errors name the key and the nearest known name.
Result<ScheduleName> parse_schedule_name(std::string_view name);
std::string_view to_string(ScheduleName name);
Status check(const Schedule& schedule);

// `schedule` must have passed check(). The cosine runs from base_lr at the end of the warm-up to 0
// at the end of the budget. The share is clamped to 0..1.
double lr_at(const Schedule& schedule, double base_lr, double share_applied);

// Selects the learning rate for an update of m samples whose superstep was planned to have M.
enum class LrScale {
  PerSample,  // lr m / M: equal samples move equally far, under every policy
  PerUpdate,  // lr for an update of any size, as in the papers
  // PerSample, times the square root of the batches in a step. More workers make fewer and less
  // noisy steps, and this rule keeps Adam's progress per sample (Malladi et al. 2022).
  SqrtWorkers,
};

// Accepts "per_sample", "per_update" and "sqrt_workers".
Result<LrScale> parse_lr_scale(std::string_view name);
std::string_view to_string(LrScale scale);

}  // namespace paceline::optim
