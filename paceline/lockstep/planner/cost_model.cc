#include "paceline/lockstep/planner/cost_model.h"

#include <cmath>
#include <tuple>

#include "paceline/base/check.h"

namespace paceline::lockstep {
namespace {

constexpr double kFirstGuess = 0.1;           // seconds of a batch, before anybody is measured
constexpr double kNegligibleExchange = 0.01;  // relative to a step
constexpr double kFirstMergeOverhead = 2e-9;  // Seconds for each float, until a worker has merged.

// Returns the seconds in which a whole replica comes from another host.
double fetch_seconds(const Estimator& estimator) {
  const auto source = std::ranges::find_if(estimator.all, &Candidate::has_weights);
  if (source == estimator.all.end() || !source->is_remote) return 0;
  return source->link.seconds(kReplicaOverModel * estimator.input.float32_bytes);
}

// Guesses the seconds of a batch before any worker is properly measured. A single step includes the
// warm-up, but is still a better guess than a constant.
double first_guess(const PlannerInput& input, std::span<const Candidate> workers) {
  double per_sample = HUGE_VAL;
  for (const Candidate& worker : workers)
    per_sample = std::min(per_sample, worker.bound ? worker.bound->per_sample : HUGE_VAL);
  if (per_sample == HUGE_VAL) return kFirstGuess;
  return std::max(kFirstGuess, per_sample * real(input.batch.samples));
}

std::uint64_t small_part(const sync::Batching& batch, const Candidates& all) {
  const std::uint64_t part = batch.small_part();
  const auto fits = [&](const Candidate& worker) { return worker.capacity >= part; };
  const bool has_room = 2 * part * all.size() <= batch.samples && std::ranges::all_of(all, fits);
  return has_room ? part : batch.min_part;
}

// Gives the first worker a small part, and divides the rest among the others.
std::optional<sync::Shares> divide_around_first(sync::Batching batch, std::uint64_t part,
                                                std::span<const sync::Capability> workers) {
  if (batch.samples < part + batch.min_part || workers.front().capacity < part) return std::nullopt;
  batch.samples -= part;
  std::optional<sync::Shares> shares = sync::divide(batch, workers.subspan(1));
  if (!shares) return std::nullopt;
  shares->samples.insert(shares->samples.begin(), part);
  shares->seconds = sync::step_seconds(shares->samples, workers);
  return shares;
}

}  // namespace

Estimator::Estimator(const PlannerInput& given, std::span<const Candidate> candidates)
    : input(given),
      fastest(seconds_alone(given, candidates).value_or(first_guess(given, candidates))),
      alone(fastest),
      all(candidates.begin(), candidates.end()) {
  // Probes of equal links can differ by a factor of two. So the order treats similar links as
  // equal. Otherwise a slow worker with a lucky probe would come before a fast one.
  double best = HUGE_VAL;
  for (const Candidate& worker : all) {
    if (worker.is_remote) best = std::min(best, worker.link.seconds_per_byte);
    if (worker.is_main) alone = std::max(fastest, time_of(worker).of(input.batch.samples));
  }
  // So are all links that carry a gradient in a small part of a step.
  best =
      std::max({best, kNegligibleExchange * fastest / std::max(input.float32_bytes, 1.0), 1e-12});
  std::ranges::sort(all, {}, [&](const Candidate& worker) {
    const double ratio = std::max(1.0, worker.link.seconds_per_byte / best);
    return std::tuple(!worker.is_main, worker.is_remote,
                      std::floor(std::log(ratio) / std::log(kFarSlower)),
                      time_of(worker).of(input.batch.samples), worker.id);
  });
}

// Returns the step time with which the planner calculates. If a worker's first, small parts were
// slow, its model has a large fixed time and almost no time per sample. That would predict a very
// fast whole batch. So the estimate is limited by what the workers have shown (seconds_alone).
sync::StepTime Estimator::time_of(const Candidate& worker) const {
  const std::uint64_t global_batch = input.batch.samples;
  if (!worker.time) {
    const bool is_faster = worker.bound && kFarSlower * worker.bound->of(global_batch) < fastest;
    return is_faster ? *worker.bound : sync::StepTime{0, fastest / real(global_batch)};
  }
  const std::uint64_t part = worker.largest_part;
  if (part == 0 || part >= global_batch || worker.time->of(global_batch) >= fastest)
    return *worker.time;
  const double known = worker.time->of(part);
  const double slope = std::min((fastest - known) / real(global_batch - part), known / real(part));
  return {known - slope * real(part), slope};
}

Candidates Estimator::members(const Plan& plan) const {
  Candidates found = all;
  std::erase_if(found, [&](const Candidate& worker) { return !plan.shares.contains(worker.id); });
  return found;
}

bool Estimator::is_remote(const Plan& plan) const {
  return std::ranges::any_of(all, [&](const Candidate& worker) {
    return worker.is_remote && plan.shares.contains(worker.id);
  });
}

double Estimator::overhead(const Candidate& worker, Traffic traffic) const {
  const auto measured_or = [&](Traffic kind, double guess) {
    return worker.overheads.contains(kind) ? worker.overheads.at(kind) : guess;
  };
  // Until they are measured, the copies of a gradient count as 0. A pessimistic guess would never
  // be corrected, because the workers would share no step. An optimistic one costs a trial.
  const double copies = measured_or(Traffic::Gradients, 0);
  if (traffic == Traffic::Gradients) return copies;
  return measured_or(traffic, copies + kFirstMergeOverhead * input.float32_bytes / sizeof(float));
}

double Estimator::gradient_exchange(const Plan& plan) const {
  const Candidates workers = members(plan);
  double copies = 0;
  for (const Candidate& worker : workers)
    copies = std::max(copies, overhead(worker, Traffic::Gradients));
  return copies + gradient_wait(plan);
}

// A gradient is sent during the backward pass of the step's last micro-batch.
double Estimator::gradient_wait(const Plan& plan) const {
  constexpr double kBackwardShare = 2.0 / 3;
  const Candidates workers = members(plan);
  const sync::Batching& batch = input.batch;
  double backward = HUGE_VAL;
  for (const Candidate& worker : workers) {
    const std::uint64_t pass =
        std::min(plan.shares.at(worker.id), batch.grain > 1 ? batch.grain : batch.samples);
    backward = std::min(backward, kBackwardShare * time_of(worker).per_sample * real(pass));
  }
  return input.corrections.gradient_seconds(input, workers, backward);
}

double CostModel::compute(const Plan& plan, std::optional<Traffic> traffic) const {
  double seconds = 0;
  for (const Candidate& worker : estimator_.members(plan)) {
    const double overhead = traffic ? estimator_.overhead(worker, *traffic) : 0;
    seconds = std::max(seconds, busy_seconds(plan, worker) + overhead / real(plan.steps));
  }
  return seconds;
}

double CostModel::score(const Plan& plan) const {
  const double speedup =
      learning_speedup(plan, estimator_.alone / (step_seconds(plan) + amortized_overhead(plan)));
  return after_changes(plan, speedup);
}

double CostModel::change_seconds(const Plan& plan) const {
  double copies = 0;
  double resizing = 0;
  for (const Candidate& worker : estimator_.members(plan)) {
    // A new part size may cost a compilation. A worker whose size has changed often will probably
    // change it again, so that cost counts several times.
    const double resizes = std::max(1.0, real(worker.resizes.sizes().size()) - 2);
    resizing = std::max(resizing, worker.seconds_to_take(plan.shares.at(worker.id)) * resizes);
    const double models = transfer_size(worker);
    // A slow machine also loads a replica slowly.
    if (models > 0 && worker.time)
      resizing = std::max(resizing, worker.time->of(input_.batch.min_part));
    if (models > 0) copies += worker.link.seconds(models * input_.float32_bytes);
  }
  if (copies > 0) copies += fetch_seconds(estimator_);
  return copies + resizing + regroup_seconds(plan);
}

// Returns the time that the plan loses while its group forms, and its steps use Paceline's own
// links. For example, steps that take twice as long there lose half of the time of forming.
double CostModel::regroup_seconds(const Plan& plan) const {
  const Backends& backends = input_.backends;
  if (backends.forming_seconds == 0 || !plan.suits_collective()) return 0;
  if (plan.workers() == backends.group || input_.backend(plan).empty()) return 0;
  const double own_step = compute(plan, Traffic::Gradients) +
                          input_.corrections.own_link_seconds(input_, estimator_.members(plan));
  return backends.forming_seconds * std::max(0.0, 1 - step_seconds(plan) / own_step);
}

double CostModel::after_changes(const Plan& plan, double speedup) const {
  const double left = estimator_.alone * std::max(input_.steps_left, 1.0);
  return left / (left / speedup + change_seconds(plan));
}

double CostModel::busy_seconds(const Plan& plan, const Candidate& worker) const {
  const sync::StepTime time = estimator_.time_of(worker);
  const std::uint64_t share = plan.shares.at(worker.id);
  const bool has_slice =
      share % input_.batch.grain != 0 && share < global_batch_;  // It needs a pass of its own.
  return time.of(share) + (has_slice ? time.per_sample / 2 : 0);
}

double CostModel::transfer_size(const Candidate& worker) const {
  return worker.has_weights && worker.has_optimizer ? 0 : kReplicaOverModel;
}

bool CostModel::covers_its_steps(const Plan& plan) const {
  std::uint64_t covered = 0;
  for (const auto& [worker, share] : plan.shares) {
    if (!input_.batch.allows(share)) return false;
    covered += share;
  }
  return covered == global_batch_;
}

bool CostModel::split(Plan& plan, std::span<const Candidate> workers, Participation participation,
                      std::optional<Traffic> traffic) const {
  std::vector<sync::Capability> abilities;
  for (const Candidate& worker : workers) {
    sync::StepTime time = estimator_.time_of(worker);
    if (traffic) time.fixed += estimator_.overhead(worker, *traffic);
    abilities.push_back({time, worker.capacity});
  }
  const std::uint64_t small = small_part(input_.batch, estimator_.all);
  std::optional<sync::Shares> shares = sync::divide(input_.batch, abilities);
  if (shares && workers.front().is_main && shares->samples.front() == 0)
    shares = divide_around_first(input_.batch, small, abilities);
  if (!shares) return false;
  for (std::size_t w = 0; w < workers.size(); ++w) {
    if (shares->samples[w] > 0) plan.shares[workers[w].id] = shares->samples[w];
  }
  const auto share_of = [](const auto& entry) { return entry.second; };
  for (const Candidate& worker : workers) {
    if (participation == Participation::Useful || plan.shares.contains(worker.id)) continue;
    const double min_seconds = estimator_.time_of(worker).of(input_.batch.min_part);
    std::uint64_t& largest = std::ranges::max_element(plan.shares, {}, share_of)->second;
    const bool keeps_up = min_seconds <= 1.1 * shares->seconds + 0.02;
    if ((participation == Participation::All || worker.is_on_trial || keeps_up) &&
        largest >= 2 * small) {
      largest -= small;
      plan.shares[worker.id] = small;
    }
  }
  return plan.shares.size() > 1;
}

// After a stall, for example, the workers go back to the sizes that they had.
Plan CostModel::with_old_sizes(Plan plan) const {
  Plan old = plan;
  std::uint64_t covered = 0;
  for (const Candidate& worker : estimator_.members(plan)) {
    if (worker.resizes.sizes().empty()) return plan;
    std::uint64_t& share = old.shares[worker.id];
    const auto distance = [&](std::uint64_t size) { return std::abs(real(size) - real(share)); };
    covered += share = std::ranges::min(worker.resizes.sizes(), {}, distance);
    if (share > worker.capacity || !input_.batch.allows(share)) return plan;
  }
  return covered == global_batch_ && score(old) > score(plan) ? old : plan;
}

Candidates CostModel::newcomers(const Plan& plan) const {
  Candidates workers = estimator_.members(plan);
  PACELINE_CHECK(!workers.empty(), "a trial has workers");
  workers.erase(std::ranges::min_element(workers, {}, [](const Candidate& worker) {
    const double pace = worker.bound ? worker.bound->per_sample : HUGE_VAL;
    return std::tuple(!worker.time, pace * (worker.is_main ? 1 : kFarSlower), worker.id);
  }));
  std::erase_if(workers, [](const Candidate& worker) { return worker.time.has_value(); });
  return workers;
}

void CostModel::begin_trial(Plan& plan) const {
  const Candidates newcomers = this->newcomers(plan);
  if (newcomers.empty()) return;
  Candidates known = estimator_.members(plan);
  std::erase_if(known, [&](const Candidate& worker) {
    return std::ranges::count(newcomers, worker.id, &Candidate::id) > 0;
  });
  const std::uint64_t min_part = small_part(input_.batch, estimator_.all);
  std::map<WorkerId, std::uint64_t> shares;
  std::uint64_t left = global_batch_;
  const double deadline = (compute(plan) + estimator_.fastest) / 2;
  for (const Candidate& worker : newcomers) {
    const double fits =
        worker.bound ? (deadline - worker.bound->fixed) / worker.bound->per_sample : 0;
    const auto part =
        static_cast<std::uint64_t>(std::clamp(fits, 0.0, real(plan.shares.at(worker.id))));
    left -= shares[worker.id] = std::max(min_part, part - part % min_part);
  }
  std::vector<sync::Capability> abilities;
  for (const Candidate& worker : known)
    abilities.push_back({estimator_.time_of(worker), worker.capacity});
  const auto rest = sync::divide(
      {left, min_part, 1, input_.batch.multiple, input_.batch.prefers_pairs}, abilities);
  if (!rest || std::ranges::count(rest->samples, 0) > 0) return;
  plan.shares = shares;
  for (std::size_t w = 0; w < known.size(); ++w) plan.shares[known[w].id] = rest->samples[w];
}

}  // namespace paceline::lockstep
