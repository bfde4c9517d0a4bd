#include "paceline/lockstep/planner/choice.h"

#include <utility>

#include "paceline/base/check.h"
#include "paceline/lockstep/planner/cost_model.h"

namespace paceline::lockstep {
namespace {

using protocol::Mode;

constexpr double kMinReshareGain = 1.03;  // Minimum speed-up for changing the shares.
// Penalty on the number of workers, because each further one may stall, and needs audits. A plan
// with twice as many workers must be 3% faster.
constexpr double kSizePenalty = 0.04;
constexpr std::size_t kTriedCounts = 32;

Plan timed(const Estimator& estimator, Plan plan) {
  const auto model = CostModel::of(plan.mode, estimator);
  plan.step_seconds = model->step_seconds(plan);
  plan.change_seconds = model->change_seconds(plan);
  return plan;
}

std::optional<Plan> one_worker(const Estimator& estimator) {
  const std::vector<Plan> plans = CostModel::of(Mode::Alone, estimator)->plans(estimator.all);
  return plans.empty() ? std::nullopt : std::optional(plans.front());
}

// Leaves out the slowest workers if they add next to nothing together. Their trial and their audits
// would cost more than that. A small part may be mostly fixed time, so only a large one counts.
Candidates helpful_workers(const Estimator& estimator) {
  const std::uint64_t global_batch = estimator.input.batch.samples;
  const auto speed = [&](const Candidate& worker) {
    const bool is_known = worker.time && 4 * worker.largest_part >= global_batch;
    return is_known && !worker.is_main ? estimator.fastest / worker.time->of(global_batch) : 1;
  };
  const auto is_slow = [&](const Candidate& worker) { return speed(worker) < kMinSpeed; };
  Candidates workers = estimator.all;
  double help = 0;
  std::uint64_t capacity = 0;
  for (const Candidate& worker : workers) {
    help += is_slow(worker) ? speed(worker) : 0;
    capacity = std::max(capacity, is_slow(worker) ? 0 : worker.capacity);
  }
  if (help < kMinSpeed && capacity >= global_batch) std::erase_if(workers, is_slow);
  return workers;
}

// Lists the plans for several workers.
std::vector<Plan> joint_plans(const Estimator& estimator, const Plan& current) {
  const bool may_select = estimator.participation == Participation::Useful;
  const Candidates all = may_select ? helpful_workers(estimator) : estimator.all;
  const std::size_t fewest = may_select ? 2 : all.size();
  const Mode mode = estimator.input.user.merges ? Mode::Local : Mode::Synchronous;
  std::vector<Plan> plans;
  for (std::size_t count = fewest; count <= all.size(); ++count) {
    // Each estimate looks at all its workers, so a large run tries only some of the large counts.
    const bool is_tried = count <= kTriedCounts || count == current.shares.size() ||
                          (all.size() - count) % (1 + all.size() / kTriedCounts) == 0;
    if (!is_tried) continue;
    for (Plan& plan : CostModel::of(mode, estimator)->plans(std::span(all).first(count)))
      plans.push_back(std::move(plan));
  }
  return plans;
}

std::optional<Plan> best_plan(const Estimator& estimator, const Plan& current) {
  const bool is_forced = estimator.participation != Participation::Useful;
  const std::optional<Plan> alone = one_worker(estimator);
  if (alone && !is_forced && !estimator.input.may_share) return timed(estimator, *alone);
  std::vector<Plan> plans = joint_plans(estimator, current);
  // A worker's first parts include its warm-up, so it may only seem to be slow. The trial goes on
  // while its steps lose next to nothing.
  const auto is_cheap_trial = [&](const Plan& plan) {
    if (!plan.continues(current)) return false;
    return timed(estimator, plan).step_seconds <= kMinGain * estimator.alone + kNoiseSeconds;
  };
  const bool is_measuring =
      needs_trial(current, estimator.all) && std::ranges::any_of(plans, is_cheap_trial);
  if (alone && (plans.empty() || !(is_forced || is_measuring))) plans.insert(plans.begin(), *alone);
  if (plans.empty()) return std::nullopt;

  const auto merit = [&](const Plan& plan) {
    const double score = CostModel::of(plan.mode, estimator)->score(plan);
    const bool stays =
        plan.continues(current) && (score >= 1 || plan.mode == Mode::Alone || is_measuring);
    const double penalty = std::pow(std::max(1.0, real(plan.shares.size()) / 2), kSizePenalty);
    // A run that shares steps has already paid for sharing, so it takes further workers for a
    // smaller gain. Otherwise this threshold and the crowding together could exceed a tenth.
    const bool grows = current.shares.size() > 1 && plan.shares.size() > current.shares.size();
    return score / penalty * (stays ? kMinGain : grows ? kMinGain / kMinReshareGain : 1);
  };
  Plan best = *std::ranges::max_element(plans, {}, merit);
  const auto model = CostModel::of(best.mode, estimator);
  const std::optional<Plan> kept = best.continues(current) ? model->renew(current) : std::nullopt;
  // A disturbance has made merges rarer, and the run can now merge after every step again.
  const bool resumes_every_step = best.steps == 1 && current.steps > 1;
  // Samples of unequal cost make the times uncertain, and the shares must not follow that noise.
  const double noise = std::ranges::max(estimator.members(best), {}, &Candidate::noise).noise;
  if (kept && !resumes_every_step &&
      model->score(best) < (kMinReshareGain + noise / 2) * model->score(*kept))
    best = *kept;
  if (needs_trial(best, estimator.all)) model->begin_trial(best);
  return timed(estimator, std::move(best));
}

}  // namespace

std::optional<Plan> choose(const PlannerInput& input, std::span<const Candidate> candidates,
                           const Plan& current) {
  std::optional<Plan> plan = best_plan(Estimator(input, candidates), current);
  if (!plan) return std::nullopt;
  const auto trains = [&](const Candidate& worker) { return plan->shares.contains(worker.id); };
  const auto count = std::ranges::count_if(candidates, trains);
  PACELINE_CHECK(count > 0 && count == std::ssize(plan->shares), "a plan consists of candidates");
  return plan;
}

std::optional<Plan> choose_together(const PlannerInput& input,
                                    std::span<const Candidate> candidates) {
  if (input.user.wants_all_workers()) return choose(input, candidates, {});
  Estimator estimator(input, candidates);
  estimator.participation = Participation::OnTime;
  return best_plan(estimator, {});
}

}  // namespace paceline::lockstep
