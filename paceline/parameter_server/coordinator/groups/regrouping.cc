#include "paceline/parameter_server/coordinator/groups/regrouping.h"

#include <algorithm>
#include <cmath>
#include <iterator>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"
#include "paceline/core/sample_order.h"

namespace paceline::parameter_server {
namespace {

// A worker is away for a moment when it restarts, or looks for a new coordinator.
constexpr Duration kWaitForReturn = std::chrono::seconds(2);
constexpr double kMinGainSeconds = 0.003;  // Less vanishes in the noise of the scheduler.

double whole_step(const GroupingProblem& problem, const WorkerCost& cost) {
  return cost.seconds(problem.sizes.size(), 1);
}

std::size_t members_of(const std::vector<PartitionGroup>& groups) {
  std::size_t members = 0;
  for (const PartitionGroup& group : groups) members += group.workers.size();
  return members;
}

std::string milliseconds_text(double seconds) { return cat(fixed(1000 * seconds, 0), " ms"); }

}  // namespace

bool LastingGain::take(Time now, std::uint64_t steps, double pace, double best) {
  constexpr double kMinGain = 0.1;
  constexpr double kPriceInSteps = 2;  // Scripts meet new shapes, and hosts read other files.
  constexpr Duration kMaxPatience = std::chrono::minutes(10);
  constexpr int kCalm = 6;  // Patiences without a change, after which the patience is short again.
  if (last_change_ && now - *last_change_ > kCalm * patience_) {
    last_change_.reset();
    patience_ = kMinPatience;
  }
  if (pace - best < std::max(kMinGain * pace, kMinGainSeconds)) {
    reset();
    return false;
  }
  lost_seconds_ = since_ ? lost_seconds_ + static_cast<double>(steps) * (pace - best) : 0;
  if (!since_) since_ = now;
  const Duration lasted = now - *since_;
  if (lost_seconds_ < kPriceInSteps * best) return false;
  if (lasted < patience_) return 2 * lasted >= *since_ - new_speeds_since_;
  if (std::exchange(last_change_, now)) patience_ = std::min(2 * patience_, kMaxPatience);
  return true;
}

Regrouping::Regrouping(SharedParts& run)
    : options_(run.options),
      out_(run.out),
      roster_(run.roster),
      strategy_(run.strategy),
      stats_(run.stats),
      speeds_(strategy_.code()->partitions(), options_.stream_unit == StreamUnit::Samples),
      ready_since_(out_.now()),
      worked_at_(out_.now()),
      exposed_(strategy_.partitioned_group().exposed()) {
  gain_.expect_new_speeds(out_.now());
}

void Regrouping::released(const PushId& push) {
  const std::span<const std::uint32_t> partitions = strategy_.partitions_of(push.worker);
  const double share = core::share_of(partitions, strategy_.holders().sizes());
  if (!speeds_.last_exchange(push.worker)) gain_.expect_new_speeds(out_.now());
  speeds_.released(push, {partitions.size(), share}, out_.now());
}

void Regrouping::follow_roster() {
  std::vector<WorkerId> ready = roster_.ready_workers();
  if (ready == ready_) return;
  ready_ = std::move(ready);
  next_plan_ = ready_since_ = out_.now();
}

std::unique_ptr<CodeGroup> Regrouping::tick() {
  follow_roster();
  const PartitionedGroup& group = strategy_.partitioned_group();
  if (group.works_with(ready_)) worked_at_ = out_.now();
  if (worked_at_ == out_.now() || ready_.empty() || !strategy_.holders().missing(ready_).empty())
    return nullptr;
  std::vector<WorkerId> living = group.workers();
  std::erase_if(
      living, [&](WorkerId id) { return !roster_.has(worker_node(id)) || roster_.has_ended(id); });
  if (group.works_with(living) && out_.now() - worked_at_ < kWaitForReturn) return nullptr;
  return change_to(plan_groups(measured_problem(), *options_.codes), "a group is lost");
}

// A silent worker may be frozen, so no new group should depend on it.
bool Regrouping::is_roster_unsettled() const {
  const CodeGroup& group = *strategy_.group();
  const bool lacks_member = group.count_among(ready_) < group.coding().workers;
  return (lacks_member && out_.now() - ready_since_ < kWaitForReturn) ||
         !roster_.silent(out_.now(), kWaitForReturn).empty() || !group.works_with(ready_);
}

std::unique_ptr<CodeGroup> Regrouping::after_update() {
  constexpr Duration kPlanEvery = std::chrono::seconds(2);
  ++steps_;
  follow_roster();
  if (out_.now() < next_plan_ || is_roster_unsettled()) return nullptr;
  next_plan_ = out_.now() + std::min(kPlanEvery, gain_.age_of_speeds(out_.now()) / 8);
  const GroupingProblem problem = measured_problem();
  const std::vector<PartitionGroup> present = strategy_.partitioned_group().groups_among(ready_);
  const std::vector<PartitionGroup> planned = plan_groups(problem, *options_.codes);
  if (const auto reason = reason_for(problem, present, planned)) return change_to(planned, *reason);
  warn_of_lost_tolerance(problem, present);
  warn_of_slow_host(problem, present);
  forget_old_speeds(problem);
  return nullptr;
}

// A member without a measurement counts as a usual worker. A spare one counts as the fastest by a
// margin, so that the planner tries it. The main script must take part, because it ends the run.
GroupingProblem Regrouping::measured_problem() const {
  constexpr double kOptimism = 0.8;
  GroupingProblem problem = strategy_.partitioned_group().problem_for(ready_);
  std::vector<std::optional<WorkerCost>> costs;
  std::vector<WorkerCost> known;
  for (std::uint32_t w = 0; w < problem.workers.size(); ++w) {
    if (const auto& cost = costs.emplace_back(speeds_.cost_of(ready_[w]))) known.push_back(*cost);
    if (options_.stream_unit == StreamUnit::Batches && ready_[w] == roster_.machines().main())
      problem.required = w;
  }
  if (known.empty()) return problem;
  std::ranges::stable_sort(known, {}, [&](const auto& cost) { return whole_step(problem, cost); });
  const WorkerCost& fastest = known.front();
  const WorkerCost hope{kOptimism * fastest.fixed, kOptimism * fastest.per_partition,
                        kOptimism * fastest.all_samples};
  for (std::uint32_t w = 0; w < problem.workers.size(); ++w) {
    problem.workers[w].cost =
        costs[w].value_or(strategy_.is_spare(ready_[w]) ? hope : known[known.size() / 2]);
  }
  return problem;
}

bool Regrouping::has_unmeasured(const std::vector<PartitionGroup>& groups) const {
  return std::ranges::any_of(groups, [&](const PartitionGroup& group) {
    return std::ranges::any_of(group.workers,
                               [&](auto w) { return !speeds_.is_measured(ready_[w]); });
  });
}

std::optional<std::string> Regrouping::reason_for(const GroupingProblem& problem,
                                                  const std::vector<PartitionGroup>& present,
                                                  const std::vector<PartitionGroup>& planned) {
  const std::uint64_t steps = std::exchange(steps_, 0);
  const GroupScore is = score_of(problem, present);
  const GroupScore could = score_of(problem, planned);
  if (could.omitted < is.omitted) return "the main script needs steps";
  if (could.omitted > is.omitted || could.exposure > is.exposure) return std::nullopt;
  if (could.exposure < is.exposure) return "they tolerate more stragglers";
  const bool is_worth_a_place = problem.stragglers > 0 || has_unmeasured(planned);
  if (is_worth_a_place && members_of(planned) > members_of(present) && could.pace() <= is.pace())
    return "they employ more workers";

  // A member that never reports must not keep the others from regrouping.
  constexpr double kStepsToMeasure = 20;
  const Duration age = gain_.age_of_speeds(out_.now());
  const bool is_early =
      age < LastingGain::kMinPatience || to_seconds(age) < kStepsToMeasure * is.pace();
  const bool is_measuring = is_early && has_unmeasured(present);
  if (!gain_.take(out_.now(), steps, is.pace(), is_measuring ? is.pace() : could.pace()))
    return std::nullopt;
  return cat("a step should take ", milliseconds_text(could.pace()), " instead of ",
             milliseconds_text(is.pace()));
}

std::unique_ptr<CodeGroup> Regrouping::change_to(const std::vector<PartitionGroup>& groups,
                                                 const std::string& reason) {
  std::unique_ptr<CodeGroup> next = strategy_.partitioned_group().with(ready_, groups);
  if (!next->works_with(ready_)) return nullptr;
  gain_.reset();
  worked_at_ = out_.now();
  out_.log(core::Level::Info, cat("the partitions go to ", groups.size(), " new groups of ",
                                  members_of(groups), " workers in all: ", reason));
  return next;
}

// Nobody measures an idle worker, or the link of a backup. They may have become faster, so the run
// tries them again. The interval keeps the cost of that near 2% of the run's time.
void Regrouping::forget_old_speeds(const GroupingProblem& problem) {
  constexpr Duration kMinInterval = std::chrono::minutes(5);
  constexpr double kWholeSteps = 100;
  constexpr double kSlow = 1.25;
  double fastest = HUGE_VAL;
  for (const auto& worker : problem.workers)
    fastest = std::min(fastest, whole_step(problem, worker.cost));
  for (std::uint32_t w = 0; w < problem.workers.size(); ++w) {
    const double whole = whole_step(problem, problem.workers[w].cost);
    const Duration age = out_.now() - speeds_.last_exchange(ready_[w]).value_or(out_.now());
    if (whole > kSlow * fastest && age > kMinInterval && to_seconds(age) > kWholeSteps * whole)
      speeds_.forget(ready_[w]);
  }
}

// PartitionWatch warns of a partition with one copy.
void Regrouping::warn_of_lost_tolerance(const GroupingProblem& problem,
                                        const std::vector<PartitionGroup>& groups) {
  std::set<std::uint32_t> exposed;
  std::set<std::uint32_t> news;
  for (const PartitionGroup& group : groups) {
    if (problem.missing_hosts(group) == 0) continue;
    for (const std::uint32_t partition : group.partitions) {
      exposed.insert(partition);
      const auto holds = [&](const auto& worker) {
        return std::ranges::binary_search(worker.held, partition);
      };
      if (!exposed_.contains(partition) && std::ranges::count_if(problem.workers, holds) > 1)
        news.insert(partition);
    }
  }
  exposed_ = std::move(exposed);
  if (!news.empty())
    out_.log(core::Level::Warning, strategy_.partitioned_group().warning_for(news));
}

// The slowest group is to blame if the others wait for it, and if a worker that lacks its
// partitions would compute them much faster.
void Regrouping::warn_of_slow_host(const GroupingProblem& problem,
                                   const std::vector<PartitionGroup>& groups) {
  constexpr double kSlow = 1.5;
  const auto before = std::exchange(slow_since_, std::nullopt);
  if (groups.empty() || has_unmeasured(groups)) return;
  const auto seconds = [&](const PartitionGroup& group) {
    return problem.seconds(problem.fastest_in(group), group.partitions);
  };
  const auto quickest = std::ranges::min_element(groups, {}, seconds);
  const auto slowest = std::ranges::max_element(groups, {}, seconds);
  const auto is_much_faster = [&, pace = seconds(*slowest)](double other) {
    return pace > kSlow * other && pace - other > kMinGainSeconds;
  };
  const PartitionGroup& faster = *std::ranges::min_element(groups, {}, [&](const auto& group) {
    return problem.seconds(problem.fastest_in(group), slowest->partitions);
  });
  const std::uint32_t helper = problem.fastest_in(faster);
  std::vector<std::uint32_t> lacking;
  std::ranges::set_difference(slowest->partitions, problem.workers[helper].held,
                              std::back_inserter(lacking));
  if (lacking.empty() || !is_much_faster(seconds(*quickest)) ||
      !is_much_faster(problem.seconds(helper, slowest->partitions)))
    return;
  const WorkerId slow = ready_[problem.fastest_in(*slowest)];
  slow_since_ = before && before->first == slow ? *before : std::pair(slow, out_.now());
  if (out_.now() - slow_since_->second < LastingGain::kMinPatience) return;
  if (!named_slow_.insert(slow).second) return;
  out_.log(
      core::Level::Warning,
      cat("each step waits for ", name_of(stats_, slow), ", which needs ",
          milliseconds_text(seconds(*slowest)), ". The faster ", name_of(stats_, ready_[helper]),
          " lacks ", strategy_.holders().describe(lacking), ". Copy that data to a faster host"));
}

}  // namespace paceline::parameter_server
