#include "paceline/core/lockstep/choice.h"

#include <algorithm>
#include <cmath>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/spread.h"
#include "paceline/core/lockstep/stepper.h"

namespace paceline::core::lockstep {
namespace {

using protocol::Mode;
using Candidates = std::vector<Candidate>;

constexpr double kInexact = 0.9;      // Discount on the speed-up of an inexact plan.
constexpr double kNewShares = 1.03;   // Least speed-up for changing the shares.
constexpr double kNewWorkers = 1.07;  // Least speed-up for changing the mode or the workers.
constexpr double kFirstGuess = 0.1;   // seconds of a batch, before anybody is measured
constexpr double kAloneRound = 0.25;  // seconds
constexpr double kLeastCorrection = 0.25;
constexpr double kFarFaster = 3;
constexpr std::uint64_t kMaxLocalSteps = 64;
constexpr std::uint64_t kMinWholeSteps = 6;
constexpr std::uint64_t kTrialSteps = 3;
constexpr std::size_t kTriedCounts = 32;

double real(std::uint64_t number) { return static_cast<double>(number); }

// Returns the speed-up of learning if the steps come `speedup` times as fast. The constants fit the
// worst task of the measurements, with merges that come almost a round late. Whole batches keep
// least, because the model makes fewer steps one after the other.
double learning_speedup(const Plan& plan, double speedup) {
  if (plan.mode == Mode::Local && speedup > 1) {
    return speedup / (1 + 0.34 * std::sqrt(real(plan.steps)) * (1 - 1 / speedup));
  }
  if (plan.mode != Mode::Whole) return speedup;
  std::uint64_t steps = kMinWholeSteps;
  for (const auto& [worker, share] : plan.shares) steps = std::max(steps, share);
  return std::min(speedup, 0.95 + 0.25 * (speedup - 1)) / (1 + real(steps - kMinWholeSteps) / 35);
}

bool includes_trusted(const Plan& plan, std::span<const Candidate> workers) {
  return std::ranges::any_of(workers, [&](const Candidate& each) {
    return each.is_trusted && plan.shares.contains(each.id);
  });
}

// Estimates plans. It takes a worker that is not measured yet to be as fast as the fastest one.
class Estimator {
 public:
  Estimator(const Situation& situation, std::span<const Candidate> candidates)
      : situation_(situation),
        units_(situation.batch.samples),
        alone_(seconds_alone(situation, candidates).value_or(kFirstGuess)),
        all_(candidates.begin(), candidates.end()) {
    std::ranges::sort(all_, {}, [&](const Candidate& each) {
      return std::tuple(!each.is_trusted, each.link.seconds_per_byte, time_of(each).of(units_),
                        each.id);
    });
  }

  const Candidates& all() const { return all_; }  // Those with the best links come first.
  double alone() const { return alone_; }
  // Slow first steps on small parts look like a fixed time, and so promise a fast whole batch. The
  // estimate believes that only as far as the worker has shown it (seconds_alone).
  sync::StepTime time_of(const Candidate& worker) const {
    if (!worker.time) return {0, alone_ / real(units_)};
    const std::uint64_t part = worker.largest_part;
    if (part == 0 || part >= units_ || worker.time->of(units_) >= alone_) return *worker.time;
    const double known = worker.time->of(part);
    const double slope = std::min((alone_ - known) / real(units_ - part), known / real(part));
    return {known - slope * real(part), slope};
  }
  Candidates members(const Plan& plan) const {
    Candidates found = all_;
    std::erase_if(found, [&](const Candidate& each) { return !plan.shares.contains(each.id); });
    return found;
  }
  double exchange(const Plan& plan, Compression compression) const {
    const Candidates workers = members(plan);
    return exchange_seconds(situation_, workers, compression) *
           situation_.corrections.of(merges(plan.mode),
                                     std::ranges::any_of(workers, &Candidate::is_remote));
  }

  // Returns the seconds of one step without the network.
  double compute(const Plan& plan) const {
    double seconds = 0;
    for (const Candidate& worker : members(plan)) {
      const std::uint64_t share = plan.shares.at(worker.id);
      const sync::StepTime time = time_of(worker);
      seconds = std::max(seconds, plan.mode == Mode::Whole
                                      ? time.of(units_) * real(share) / real(plan.steps)
                                      : time.of(share));
    }
    return seconds;
  }

  double step_seconds(const Plan& plan) const {
    if (plan.mode == Mode::Alone) return compute(plan);
    const double network = exchange(plan, plan.compression);
    if (!merges(plan.mode)) return compute(plan) + network;
    const double at_epoch_end =
        situation_.epoch_steps > 0 ? network / real(situation_.epoch_steps) : 0;
    return std::max(compute(plan), network / real(plan.steps)) + at_epoch_end;
  }

  // The score is the expected speed-up of learning, less the time for copies and new sizes. The
  // more sizes a worker has had, the less likely the next one is to last.
  double score(const Plan& plan) const {
    const double speedup = learning_speedup(plan, alone_ / step_seconds(plan));
    double copies = 0;
    double resizing = 0;
    for (const Candidate& worker : members(plan)) {
      const std::uint64_t size = plan.mode == Mode::Whole ? units_ : plan.shares.at(worker.id);
      resizing = std::max(
          resizing, worker.seconds_to_take(size) * std::max(1.0, real(worker.sizes.size()) - 2));
      if (worker.has_weights && (worker.has_optimizer || merges(plan.mode))) continue;
      copies += worker.link.seconds(kReplicaOverModel * situation_.float32_bytes);
    }
    const double left = alone_ * std::max(situation_.steps_left, 1.0);
    return left / (left / speedup + copies + resizing) * (merges(plan.mode) ? kInexact : 1);
  }

  // The main worker wins a close race, because it validates and saves.
  std::optional<Plan> one_worker() const {
    std::optional<std::pair<double, Plan>> best;
    for (const Candidate& worker : all_) {
      if (worker.capacity < units_ || !worker.is_trusted) continue;
      Plan plan{.mode = Mode::Alone, .shares = {{worker.id, units_}}};
      const double steps = std::clamp(kAloneRound / compute(plan), 1.0, 1000.0);
      // An unknown step may be long, and a machine that joins waits for the open rounds.
      plan.steps = worker.time ? static_cast<std::uint64_t>(steps) : 1;
      const double merit = score(plan) * (worker.id.value == 0 ? 1.1 : 1) * (worker.time ? 1 : 0.5);
      if (!best || merit > best->first) best = {merit, std::move(plan)};
    }
    return best ? std::optional(best->second) : std::nullopt;
  }

  // It is null unless at least two of the workers get a part.
  std::optional<Plan> split(std::span<const Candidate> workers, Mode mode, bool keeps_all) const {
    std::vector<sync::Capability> abilities;
    for (const Candidate& each : workers) abilities.push_back({time_of(each), each.capacity});
    std::optional<sync::Shares> shares = sync::divide(situation_.batch, abilities);
    // The trusted workers come first. One of them gets the least part, however slow it is.
    const auto trusted = std::ranges::count_if(workers, &Candidate::is_trusted);
    if (shares &&
        std::count(shares->samples.begin(), shares->samples.begin() + trusted, 0U) == trusted) {
      abilities.front() = {{0, 1e-9}, situation_.batch.least};
      shares = sync::divide(situation_.batch, abilities);
    }
    if (!shares) return std::nullopt;
    Plan plan{.mode = mode};
    for (std::size_t w = 0; w < workers.size(); ++w) {
      if (shares->samples[w] > 0) plan.shares[workers[w].id] = shares->samples[w];
    }
    for (const Candidate& each : workers) {
      const double least = time_of(each).of(situation_.batch.least);
      if (keeps_all && least <= 1.1 * shares->seconds + 0.02) include(plan, each.id);
    }
    if (plan.shares.size() < 2) return std::nullopt;
    if (mode == Mode::Local) set_round(plan, compute(plan), 2);
    return with_old_sizes(std::move(plan));
  }

  // Each worker makes as many steps as fit into those of the fastest one.
  std::optional<Plan> whole(std::span<const Candidate> workers) const {
    Plan plan{.mode = Mode::Whole};
    double fastest = HUGE_VAL;
    for (const Candidate& each : workers) {
      if (each.capacity < units_) continue;
      plan.shares[each.id] = 1;
      fastest = std::min(fastest, time_of(each).of(units_));
    }
    if (plan.shares.size() < 2) return std::nullopt;
    set_round(plan, fastest, kMinWholeSteps);
    const double round = fastest * real(std::exchange(plan.steps, 0));
    for (const Candidate& each : members(plan)) {
      const auto steps = static_cast<std::uint64_t>(round / time_of(each).of(units_) + 0.25);
      plan.steps += plan.shares[each.id] = steps;
      if (steps == 0) plan.shares.erase(each.id);
    }
    return plan.shares.size() < 2 ? std::nullopt : std::optional(plan);
  }

  // A new worker may be very slow, so it begins with the least part.
  void make_trial(Plan& plan) const {
    plan.is_trial = true;
    const Candidates workers = members(plan);
    // A worker that has made a step, but is not measured, was too slow to go on alone.
    const auto anchor = std::ranges::min_element(workers, {}, [](const Candidate& each) {
      return std::tuple(!each.time, !each.time && each.last_per_sample, each.id);
    });
    Candidates known = workers;
    std::erase_if(known,
                  [&](const Candidate& each) { return !each.time && each.id != anchor->id; });
    if (plan.mode == Mode::Local) plan.steps = std::min(plan.steps, kTrialSteps);
    if (known.size() == workers.size()) return;
    if (plan.mode == Mode::Whole) {
      for (const Candidate& each : workers) {
        if (!each.time && each.id != anchor->id)
          plan.steps -= std::exchange(plan.shares[each.id], 1) - 1;
      }
      return;
    }
    const std::uint64_t least = small_part();
    std::vector<sync::Capability> abilities;
    for (const Candidate& each : known) abilities.push_back({time_of(each), each.capacity});
    const auto rest = sync::divide({units_ - least * (workers.size() - known.size()), least, 1,
                                    situation_.batch.multiple, situation_.batch.prefers_pairs},
                                   abilities);
    if (!rest || std::ranges::count(rest->samples, 0) > 0) return;
    for (auto& [id, share] : plan.shares) share = least;
    for (std::size_t w = 0; w < known.size(); ++w) plan.shares[known[w].id] = rest->samples[w];
  }

 private:
  std::uint64_t small_part() const {
    const std::uint64_t part = situation_.batch.small_part();
    const auto fits = [&](const Candidate& each) { return each.capacity >= part; };
    const bool has_room = 2 * part * all_.size() <= units_ && std::ranges::all_of(all_, fits);
    return has_room ? part : situation_.batch.least;
  }

  // After a stall, for example, the workers go back to the sizes that they had.
  Plan with_old_sizes(Plan plan) const {
    Plan old = plan;
    std::uint64_t covered = 0;
    for (const Candidate& worker : members(plan)) {
      if (worker.sizes.empty()) return plan;
      std::uint64_t& share = old.shares[worker.id];
      covered += share = std::ranges::min(
          worker.sizes, {}, [&](std::uint64_t size) { return std::abs(real(size) - real(share)); });
      if (share > worker.capacity || !situation_.batch.allows(share)) return plan;
    }
    return covered == units_ && score(old) > score(plan) ? old : plan;
  }

  void include(Plan& plan, WorkerId worker) const {
    const std::uint64_t least = small_part();
    auto& largest = std::ranges::max_element(plan.shares, {}, [](const auto& each) {
                      return each.second;
                    })->second;
    if (plan.shares.contains(worker) || largest < 2 * least) return;
    largest -= least;
    plan.shares[worker] = least;
  }

  // A merge must be back before the next one is due. Fewer bits serve if they allow fewer steps.
  void set_round(Plan& plan, double step, std::uint64_t fewest) const {
    const auto needed = [&](Compression compression) {
      const double steps = std::ceil(1.25 * exchange(plan, compression) / step);
      return static_cast<std::uint64_t>(std::clamp(steps, real(fewest), real(kMaxLocalSteps)));
    };
    const std::uint64_t wanted = situation_.local_steps > 1 ? situation_.local_steps : fewest;
    plan.compression = situation_.compression.value_or(
        needed(Compression::Float32) <= std::max(wanted, fewest) ? Compression::Float32
                                                                 : Compression::Int8);
    plan.steps = situation_.local_steps > 1 ? wanted : needed(plan.compression);
  }

  const Situation& situation_;
  std::uint64_t units_;
  double alone_;
  Candidates all_;
};

// Lists the ways in which several workers could train. A user who names a way gets all workers.
std::vector<Plan> joint_plans(const Situation& situation, const Estimator& estimator,
                              const Plan& current) {
  const Candidates& all = estimator.all();
  const bool is_fixed = situation.is_forced();
  std::vector<Plan> plans;
  const auto offer = [&](std::optional<Plan> plan) {
    if (plan && includes_trusted(*plan, all)) plans.push_back(std::move(*plan));
  };
  for (std::size_t count = is_fixed ? all.size() : 2; count <= all.size(); ++count) {
    // Each estimate looks at all its workers, so a large run tries only some of the large counts.
    const bool is_tried = count <= kTriedCounts || count == current.shares.size() ||
                          (all.size() - count) % (1 + all.size() / kTriedCounts) == 0;
    if (!is_tried) continue;
    const auto workers = std::span(all).first(count);
    if (situation.local_steps <= 1) offer(estimator.split(workers, Mode::Exact, is_fixed));
    if (situation.local_steps == 1 || situation.keeps_exact) continue;
    offer(estimator.split(workers, Mode::Local, is_fixed));
    const bool is_indivisible = situation.batch.samples < 2 * situation.batch.least;
    // Two workers gain so little from whole batches that a rule is no reason to give up exactness.
    if (!is_fixed && count == 2 && situation.batch.multiple > 1) continue;
    if (!is_fixed || is_indivisible) offer(estimator.whole(workers));
  }
  return plans;
}

// The code stays while it can do without the late workers.
std::optional<Plan> with_vacancies(const Situation& situation, std::span<const Candidate> workers,
                                   Plan plan) {
  plan.shares.clear();
  for (std::size_t slot = 0; slot < plan.slots.size(); ++slot) {
    const WorkerId worker = plan.slots[slot];
    if (std::ranges::count(workers, worker, &Candidate::id) > 0) {
      plan.shares[worker] = plan.code.loads[slot] * situation.batch.samples / plan.code.partitions;
    } else if (!situation.late.contains(worker)) {
      return std::nullopt;
    }
  }
  const std::size_t vacant = plan.slots.size() - plan.shares.size();
  return vacant > 0 && vacant <= plan.code.stragglers ? std::optional(plan) : std::nullopt;
}

// A user who names a code gets all workers that can compute one of its partitions.
std::optional<Plan> coded_plan(const Situation& situation, Candidates workers,
                               const Plan& current) {
  const std::uint64_t units = situation.batch.samples;
  std::ranges::sort(workers, {}, [&](const Candidate& each) {
    return std::tuple(!each.is_trusted, !current.shares.contains(each.id), each.id);
  });
  CodeChoice code = current.code;
  const auto is_too_small = [&](const Candidate& each) {
    return each.capacity * code.partitions < units;
  };
  do {
    const auto count = static_cast<std::uint32_t>(workers.size());
    if (count == 0) return std::nullopt;
    if (code.offered == count) continue;
    code = choose_code(situation.code, count, units / situation.batch.least, situation.seed);
  } while (std::erase_if(workers, is_too_small) > 0);
  workers.resize(code.coding.workers);
  const Estimator estimator(situation, workers);
  std::optional<Plan> plan =
      workers.size() == 1 ? estimator.one_worker() : Plan{.mode = Mode::Coded};
  if (!plan) return std::nullopt;
  std::ranges::sort(workers, {}, &Candidate::id);
  for (std::size_t slot = 0; slot < workers.size(); ++slot) {
    plan->shares[workers[slot].id] = code.loads[slot] * units / code.partitions;
    plan->slots.push_back(workers[slot].id);
  }
  plan->code = std::move(code);
  plan->step_seconds = estimator.step_seconds(*plan);
  return plan;
}

// The partitions of a code are equal, so they may be too large for workers that cover a batch.
std::optional<Plan> uncoded_plan(Situation situation, std::span<const Candidate> workers,
                                 const Plan& current) {
  situation.code.clear();
  situation.local_steps = 1;
  std::optional<Plan> plan = choose(situation, workers, current);
  if (!plan) return std::nullopt;
  plan->code.reason = "the run has no code now, because its partitions exceed the workers' memory";
  return plan;
}

// A plan that has lost a worker has lost its share too. A new rule may forbid a share.
bool covers_its_steps(const Situation& situation, const Plan& plan) {
  std::uint64_t covered = 0;
  for (const auto& [worker, share] : plan.shares) {
    if (plan.mode == Mode::Whole || situation.batch.allows(share)) covered += share;
  }
  return covered == (plan.mode == Mode::Whole ? plan.steps : situation.batch.samples);
}

// A trial keeps its shares until the largest one is measured, because a very slow worker is
// measured first. But that share goes at once to a worker whose small part proves it far faster.
std::optional<Plan> continue_trial(const Situation& situation, const Candidates& members,
                                   Plan plan) {
  const bool is_intact = members.size() > 1 && members.size() == plan.shares.size() &&
                         plan.mode != Mode::Whole && covers_its_steps(situation, plan);
  if (!plan.is_trial || !is_intact) return std::nullopt;
  const auto share_of = [&](const Candidate& each) { return plan.shares.at(each.id); };
  const auto pace_of = [](const Candidate& each) {
    return each.last_per_sample.value_or(HUGE_VAL);
  };
  const Candidate& largest = *std::ranges::max_element(members, {}, share_of);
  const Candidate& fastest = *std::ranges::min_element(members, {}, pace_of);
  if (!fastest.time && largest.last_per_sample &&
      kFarFaster * pace_of(fastest) < pace_of(largest) && fastest.capacity >= share_of(largest)) {
    std::swap(plan.shares.at(largest.id), plan.shares.at(fastest.id));
  }
  const auto is_unknown = [&](const Candidate& each) {
    return !each.time && share_of(each) > situation.batch.small_part();
  };
  return std::ranges::any_of(members, is_unknown) ? std::optional(plan) : std::nullopt;
}

std::string time_text(double seconds) {
  if (seconds >= 10) return cat(fixed(seconds, 0), " s");
  if (seconds >= 1) return cat(fixed(seconds, 1), " s");
  return cat(fixed(1e3 * seconds, seconds < 0.01 ? 1 : 0), " ms");
}

// Says what would let a second worker help.
std::string obstacle(const Situation& situation, const Estimator& estimator) {
  if (situation.failed_speedup) {
    return cat("together the workers were only ", fixed(*situation.failed_speedup, 2),
               " times as fast; the run will try again later");
  }
  if (situation.batch.samples < 2 * situation.batch.least) {
    if (situation.batch.multiple > 1) return "its batches must stay whole";
    return "its batch cannot be divided; a larger batch, or paceline.batch_size(n) in a script "
           "that "
           "draws its own data, would help";
  }
  const auto plan = estimator.split(estimator.all(), Mode::Exact, false);
  if (!plan) {
    return "the other workers are too slow even for the smallest part of a batch; a larger batch "
           "or "
           "faster machines would help";
  }
  const double network = estimator.exchange(*plan, Compression::Float32);
  if (estimator.compute(*plan) * kNewWorkers > estimator.alone()) {
    return "a part of a batch is hardly faster than the whole; a larger batch would help";
  }
  return cat("an exchange takes ", time_text(network), " and a whole step ",
             time_text(estimator.alone()), "; ", kNetworkObstacle);
}

}  // namespace

sync::Batching batching_of(const protocol::Enroll& script, const protocol::PartRule& rule) {
  const std::uint64_t multiple = script.units % rule.multiple == 0 ? rule.multiple : script.units;
  const std::uint64_t least = std::min(std::max(script.least, rule.least), script.units);
  return {script.units, (least + multiple - 1) / multiple * multiple, script.grain, multiple,
          script.checked_batch > 1};
}

double Candidate::seconds_to_take(std::uint64_t size) const {
  return std::ranges::count(sizes, size) > 0 ? 0 : resize_seconds;
}

bool Plan::continues(const Plan& other) const {
  return mode == other.mode && code.coding == other.code.coding &&
         std::ranges::equal(shares, other.shares,
                            [](const auto& a, const auto& b) { return a.first == b.first; });
}

void Corrections::observe(bool is_merge, bool is_remote, double ratio) {
  std::vector<double>& recent = recent_[is_merge][is_remote];
  if (recent.size() == 9) recent.erase(recent.begin());
  // If a slow worker of this host comes last, it sees nothing of the others' links.
  recent.push_back(is_remote ? std::max(ratio, kLeastCorrection) : ratio);
}

double Corrections::of(bool is_merge, bool is_remote) const {
  std::vector<double> recent = recent_[is_merge][is_remote];
  if (recent.size() < 3) return 1;
  std::ranges::sort(recent);
  return recent[(recent.size() - 1) / 2];
}

// Small parts say little about a whole batch. So the worker with the largest parts gives the time
// of a whole batch, and the others are compared with it on parts that they have really had.
std::optional<double> seconds_alone(const Situation& situation,
                                    std::span<const Candidate> candidates) {
  const auto reference = std::ranges::max_element(candidates, {}, [](const Candidate& each) {
    return std::pair(each.time.has_value(), each.largest_part);
  });
  if (reference == candidates.end() || !reference->time) return std::nullopt;
  double ratio = 1;
  for (const Candidate& each : candidates) {
    const std::uint64_t part = each.largest_part > 0 ? each.largest_part : situation.batch.samples;
    if (each.time) ratio = std::min(ratio, each.time->of(part) / reference->time->of(part));
  }
  return ratio * reference->time->of(situation.batch.samples);
}

double Situation::bytes(Compression bits) const {
  return bits == Compression::Float32    ? float32_bytes
         : bits == Compression::BFloat16 ? float32_bytes / 2
                                         : int8_bytes;
}

// Without aggregators all bytes pass the coordinator's link, up and down at the same time.
double exchange_seconds(const Situation& situation, std::span<const Candidate> workers,
                        Compression compression) {
  if (const auto found = spread(situation, workers, compression)) return found->seconds;
  Link all{0, 0};
  for (const Candidate& worker : workers) {
    all.round_trip = std::max(all.round_trip, worker.link.round_trip);
    all.seconds_per_byte += worker.link.seconds_per_byte;
  }
  return all.seconds(situation.bytes(compression) * (1 + 1 / situation.pieces));
}

std::optional<Plan> choose(const Situation& situation, std::span<const Candidate> candidates,
                           const Plan& current) {
  if (!situation.code.empty()) {
    auto plan = with_vacancies(situation, candidates, current);
    if (!plan) plan = coded_plan(situation, {candidates.begin(), candidates.end()}, current);
    return plan && includes_trusted(*plan, candidates)
               ? plan
               : uncoded_plan(situation, candidates, current);
  }
  const Estimator estimator(situation, candidates);
  if (situation.failed_speedup && !situation.is_forced()) {
    if (std::optional<Plan> alone = estimator.one_worker()) {
      if (current.mode == Mode::Alone && current.shares.size() == 1 &&
          !estimator.members(current).empty())
        alone = current;
      alone->step_seconds = estimator.step_seconds(*alone);
      return alone;
    }
  }
  const auto has_newcomer = [&](const Plan& plan) {
    return plan.mode != Mode::Alone &&
           std::ranges::any_of(estimator.members(plan), &Candidate::is_on_trial);
  };
  if (auto trial = continue_trial(situation, estimator.members(current), current)) return trial;
  std::vector<Plan> plans = joint_plans(situation, estimator, current);
  // While the trial lasts, a small part may only seem to be slow. So the same workers go on.
  const bool is_measuring =
      has_newcomer(current) &&
      std::ranges::any_of(plans, [&](const Plan& plan) { return plan.continues(current); });
  if (is_measuring)
    std::erase_if(plans, [&](const Plan& plan) { return plan.mode != current.mode; });
  if (plans.empty() || !(situation.is_forced() || is_measuring)) {
    if (auto alone = estimator.one_worker()) plans.insert(plans.begin(), std::move(*alone));
  }
  if (plans.empty()) return std::nullopt;

  const auto merit = [&](const Plan& plan) {
    const double score = estimator.score(plan);
    const bool stays =
        plan.continues(current) && (score >= 1 || plan.mode == Mode::Alone || is_measuring);
    return score * (stays ? kNewWorkers : 1);
  };
  Plan best = *std::ranges::max_element(plans, {}, merit);
  const bool keeps_shares = best.continues(current) &&
                            (!current.is_trial || best.mode == Mode::Exact) &&
                            best.mode != Mode::Alone && covers_its_steps(situation, current) &&
                            estimator.score(best) < kNewShares * estimator.score(current);
  if (keeps_shares) best = current;
  best.is_trial = false;
  if (has_newcomer(best)) estimator.make_trial(best);
  best.step_seconds = estimator.step_seconds(best);
  return best;
}

std::string explain(const Situation& situation, std::span<const Candidate> candidates,
                    const Plan& plan) {
  if (!situation.code.empty()) return plan.code.reason;
  const Estimator estimator(situation, candidates);
  if (plan.mode == Mode::Alone) {
    const std::string who = cat("worker ", plan.shares.begin()->first, " trains alone");
    if (candidates.size() == 1) return cat(who, ", because no other worker is there");
    return cat(who, ", because ", obstacle(situation, estimator));
  }
  std::vector<std::string> shares;
  std::vector<std::string> out;
  for (const auto& [id, share] : plan.shares) shares.push_back(cat(share));
  for (const Candidate& each : candidates) {
    if (!plan.shares.contains(each.id)) out.push_back(cat(each.id));
  }
  const std::string step = time_text(estimator.compute(plan));
  const std::string network = time_text(
      exchange_seconds(situation, estimator.members(plan), Compression::Float32) *
      situation.corrections.of(
          merges(plan.mode), std::ranges::any_of(estimator.members(plan), &Candidate::is_remote)));
  const std::string bits = plan.compression == Compression::Float32    ? ""
                           : plan.compression == Compression::BFloat16 ? " in 16 bits"
                                                                       : " in 8 bits";
  const std::string why = situation.local_steps > 0 ? "as you have asked"
                                                    : cat("because an exchange takes ", network,
                                                          " beside a step of ", step);
  std::string text = cat(plan.shares.size(), " workers ");
  if (plan.mode == Mode::Whole) {
    text += cat(
        "train whole batches (", join(shares, " + "), " between two merges", bits, "), because ",
        situation.batch.samples < 2 * situation.batch.least ? "a batch must stay whole"
                                                            : "a smaller batch is hardly faster");
  } else if (plan.mode == Mode::Local) {
    text += cat("split each batch (", join(shares, " + "), ") and merge", bits, " after ",
                plan.steps, " local steps, ", why);
  } else {
    text += cat("split each batch (", join(shares, " + "), ") and make exact steps, ", why);
  }
  if (out.empty()) return text;
  return cat(text, out.size() == 1 ? "; worker " : "; workers ", join(out),
             out.size() == 1 ? " sits" : " sit", " out, being too slow or too far away");
}

}  // namespace paceline::core::lockstep
