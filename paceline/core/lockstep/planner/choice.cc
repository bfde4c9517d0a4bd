#include "paceline/core/lockstep/planner/choice.h"

#include <algorithm>
#include <cmath>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/planner/spread.h"
#include "paceline/core/lockstep/replica.h"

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
constexpr std::uint64_t kLocalSteps[] = {1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64};
constexpr double kLeastBits = 0.05;
constexpr double kMostBits = 8;
constexpr double kLinkShare = 0.8;   // Share of a round for which its merge should travel.
constexpr double kRoundBytes = 400;  // The other messages of a round, with their packets' headers.
// Seconds of copying and encoding for each float, by Traffic, until a worker has measured them.
constexpr double kFirstOverhead[] = {0, 0, 3e-9, 6e-9};
// Seconds of entropy coding for each float at one bit. Twice the bits take four times as long.
constexpr double kCodingSeconds = 6e-9;
// Loss of learning for each step of a round, and further loss with messages of one bit.
constexpr double kLossOfMerging = 0.15;
constexpr double kLossOfOneBit = 0.04;
constexpr std::uint64_t kTrialSteps = 3;
constexpr std::size_t kTriedCounts = 32;

double real(std::uint64_t number) { return static_cast<double>(number); }

// Returns the speed-up of learning if the steps come `speedup` times as fast. The constants fit the
// worst task that we have measured. Whole batches keep least, because the model makes fewer steps
// one after the other.
double learning_speedup(const Plan& plan, double speedup) {
  const auto [compression, bits] = plan.encoding;
  if (!merges(plan.mode)) return speedup * (compression == Compression::Int4 ? 0.95 : 1);
  if (speedup <= 1) return speedup;
  const double loss =
      kLossOfMerging + (compression == Compression::Sparse ? kLossOfOneBit / bits : 0);
  if (plan.mode == Mode::Local) return speedup / (1 + loss * real(plan.steps) * (1 - 1 / speedup));
  std::uint64_t steps = 1;
  for (const auto& [worker, share] : plan.shares) steps = std::max(steps, share);
  return 0.96 * std::cbrt(speedup) / (1 + 0.1 * loss * real(steps));
}

bool is_lossy(const Plan& plan) {
  return traffic_of(plan.mode, plan.encoding) > Traffic::Gradients;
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
  bool is_remote(const Plan& plan) const {
    return std::ranges::any_of(all_, [&](const Candidate& each) {
      return each.is_remote && plan.shares.contains(each.id);
    });
  }
  double exchange(const Plan& plan, Encoding encoding) const {
    return situation_.corrections.seconds(situation_, members(plan), plan.mode, encoding);
  }
  // Returns the seconds in which the worker's script copies and encodes for one round.
  double overhead(const Candidate& worker, Traffic way) const {
    if (way == Traffic::Nothing) return 0;
    if (const auto own = worker.overheads.find(way); own != worker.overheads.end())
      return own->second;
    return (way == Traffic::Gradients ? 0 : overhead(worker, Traffic::Gradients)) +
           kFirstOverhead[static_cast<int>(way)] * situation_.float32_bytes / sizeof(float);
  }
  // Returns the seconds by which an exact exchange would lengthen a step of these workers.
  double exact_exchange(const Plan& plan) const {
    const Candidates workers = members(plan);
    double copies = 0;
    for (const Candidate& each : workers)
      copies = std::max(copies, overhead(each, Traffic::Gradients));
    return copies +
           situation_.corrections.seconds(situation_, workers, Mode::Exact, situation_.lossless());
  }

  // Returns the seconds of one step without the network.
  double compute(const Plan& plan, Traffic way = Traffic::Nothing) const {
    double seconds = 0;
    for (const Candidate& worker : members(plan)) {
      const std::uint64_t share = plan.shares.at(worker.id);
      const sync::StepTime time = time_of(worker);
      const double own = plan.mode == Mode::Whole ? time.of(units_) * real(share) / real(plan.steps)
                                                  : time.of(share);
      seconds = std::max(seconds, own + overhead(worker, way) / real(plan.steps));
    }
    return seconds;
  }

  double step_seconds(const Plan& plan) const {
    if (plan.mode == Mode::Alone) return compute(plan);
    const double own = compute(plan, traffic_of(plan.mode, plan.encoding));
    const double network = exchange(plan, plan.encoding);
    // Within one host the same cores do the exchange, so nothing hides it.
    if (!merges(plan.mode) || !is_remote(plan)) return own + network / real(plan.steps);
    const double at_epoch_end =
        situation_.epoch_steps > 0 ? network / real(situation_.epoch_steps) : 0;
    return std::max(own, network / real(plan.steps)) + at_epoch_end;
  }

  // The score is the expected speed-up of learning, less the time for copies and new sizes. The
  // more sizes a worker has had, the less likely the next one is to last.
  double score(const Plan& plan) const {
    const double speedup = learning_speedup(plan, alone_ / step_seconds(plan));
    double copies = 0;
    double resizing = 0;
    for (const Candidate& worker : members(plan)) {
      const std::uint64_t size = plan.part_of(worker.id, units_);
      resizing = std::max(
          resizing, worker.seconds_to_take(size) * std::max(1.0, real(worker.sizes.size()) - 2));
      if (worker.has_weights && (worker.has_optimizer || merges(plan.mode))) continue;
      const double models = !merges(plan.mode) ? kReplicaOverModel
                            : worker.has_base  ? kClosingBits / 32
                                               : 1;
      copies += worker.link.seconds(models * situation_.float32_bytes);
    }
    copies += fetching(plan, copies > 0);
    const double left = alone_ * std::max(situation_.steps_left, 1.0);
    return left / (left / speedup + copies + resizing) * (is_lossy(plan) ? kInexact : 1);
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
    for (const Candidate& each : workers) {
      sync::StepTime time = time_of(each);
      if (mode == Mode::Exact) time.fixed += overhead(each, Traffic::Gradients);
      abilities.push_back({time, each.capacity});
    }
    std::optional<sync::Shares> shares = sync::divide(situation_.batch, abilities);
    // The trusted workers come first. One of them gets the least part, however slow it is.
    const auto trusted = std::ranges::count_if(workers, &Candidate::is_trusted);
    if (shares &&
        std::count(shares->samples.begin(), shares->samples.begin() + trusted, 0U) == trusted) {
      abilities.front() = {{0, 1e-9}, situation_.batch.least};
      shares = sync::divide(situation_.batch, abilities);
    }
    if (!shares) return std::nullopt;
    Plan plan{.mode = mode, .encoding = situation_.lossless()};
    for (std::size_t w = 0; w < workers.size(); ++w) {
      if (shares->samples[w] > 0) plan.shares[workers[w].id] = shares->samples[w];
    }
    for (const Candidate& each : workers) {
      const double least = time_of(each).of(situation_.batch.least);
      if (keeps_all && least <= 1.1 * shares->seconds + 0.02) include(plan, each.id);
    }
    if (plan.shares.size() < 2) return std::nullopt;
    if (mode == Mode::Local)
      plan = *best_round([&](std::uint64_t steps) {
        plan.steps = steps;
        return std::optional(plan);
      });
    return with_old_sizes(std::move(plan));
  }

  // Each worker makes as many steps as fit into those of the fastest one.
  std::optional<Plan> whole(std::span<const Candidate> workers) const {
    double fastest = HUGE_VAL;
    for (const Candidate& each : workers) {
      if (each.capacity >= units_) fastest = std::min(fastest, time_of(each).of(units_));
    }
    return best_round([&](std::uint64_t most) {
      Plan plan{.mode = Mode::Whole, .steps = 0};
      for (const Candidate& each : workers) {
        const double steps = real(most) * fastest / time_of(each).of(units_) + 0.25;
        if (each.capacity >= units_ && steps >= 1)
          plan.steps += plan.shares[each.id] = static_cast<std::uint64_t>(steps);
      }
      return plan.shares.size() < 2 ? std::nullopt : std::optional(plan);
    });
  }

  // A new worker may be very slow, so it begins with the least part. Merges report two rounds late,
  // and would need long to grow a part. So they skip that if they can.
  void make_trial(Plan& plan) const {
    plan.is_trial = true;
    const Candidates workers = members(plan);
    // A worker that has made a step, but is not measured, was too slow to go on alone.
    const auto anchor = std::ranges::min_element(workers, {}, [](const Candidate& each) {
      return std::tuple(!each.time, !each.time && each.last_per_sample, each.id);
    });
    Candidates known = workers;
    std::erase_if(known, [&](const Candidate& each) {
      return !each.time && each.id != anchor->id && !(each.keeps_pace && plan.mode == Mode::Local);
    });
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

  // A merge must be back before the next one is due. Within one host, encoding would save nothing.
  Encoding fitting_encoding(const Plan& plan) const {
    const Compression wanted = situation_.compression.value_or(
        is_remote(plan) ? Compression::Sparse : Compression::Float32);
    if (!compression::is_lossy(wanted)) return {};
    if (wanted != Compression::Sparse)
      return {Compression::Sparse, wanted == Compression::Int8 ? 8.0 : 4.0};
    const double seconds = kLinkShare * compute(plan, Traffic::Merges) * real(plan.steps);
    const double latency = exchange(plan, {wanted, 0});
    // Further bits would cost more time for coding than they gain in learning.
    const double coding = kCodingSeconds * situation_.float32_bytes / sizeof(float);
    const double useful =
        std::clamp(std::cbrt(0.25 * kLossOfOneBit * real(plan.steps) * seconds / coding),
                   kLeastBits, kMostBits);
    double bits = 1;
    for (int i = 0; i < 2; ++i) {  // The time is nearly linear in the bits.
      const double transfer = std::max(exchange(plan, {wanted, bits}) - latency, 1e-12);
      bits = std::clamp(bits * (seconds - latency) / transfer, kLeastBits, useful);
    }
    return {wanted, bits};
  }

 private:
  // Returns the seconds in which whole replicas come from other hosts. One may be needed now, and a
  // main worker that sits out needs one after each epoch.
  double fetching(const Plan& plan, bool needs_copy) const {
    const auto from_nearest = [&](const auto& holds) {
      const auto source = std::ranges::find_if(all_, holds);
      if (source == all_.end() || !source->is_remote) return 0.0;
      return source->link.seconds(kReplicaOverModel * situation_.float32_bytes);
    };
    const auto trains = [&](const Candidate& each) { return plan.shares.contains(each.id); };
    const double now = needs_copy ? from_nearest(&Candidate::has_weights) : 0;
    if (all_.front().is_remote) return now;
    const double epochs =
        situation_.epoch_steps > 0 ? situation_.steps_left / real(situation_.epoch_steps) : 1;
    return now + std::ceil(epochs) * from_nearest(trains);
  }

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

  // Returns the best of the plans with some steps between two messages. Scores fall after the best
  // one, apart from the rounding of whole batches.
  template <typename Make>
  std::optional<Plan> best_round(const Make& make) const {
    const bool is_given = situation_.local_steps > 1;
    std::optional<std::pair<double, Plan>> best;
    for (const std::uint64_t steps :
         is_given ? std::span(&situation_.local_steps, 1) : kLocalSteps) {
      std::optional<Plan> plan = make(steps);
      if (!plan) continue;
      plan->encoding = fitting_encoding(*plan);
      const double merit = score(*plan);
      if (best && merit <= best->first && (plan->mode == Mode::Local || steps > 6)) break;
      if (!best || merit > best->first) best = {merit, std::move(*plan)};
    }
    return best ? std::optional(best->second) : std::nullopt;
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
  const bool is_indivisible = situation.batch.samples < 2 * situation.batch.least;
  const bool asks_for_merges = situation.local_steps > 1 ||
                               situation.compression == Compression::Sparse ||
                               (is_fixed && is_indivisible);
  const bool asks_for_rounding = situation.compression > Compression::BFloat16;
  // A guess is no reason to give up exactness.
  const bool may_lose =
      !situation.is_exact && !situation.keeps_exact && situation.local_steps != 1 &&
      std::ranges::any_of(all, [](const Candidate& each) { return each.time.has_value(); });
  const bool may_merge = asks_for_merges
                             ? !situation.is_exact && situation.local_steps != 1
                             : may_lose && !situation.avoids_merges && !asks_for_rounding;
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
    std::optional<Plan> exact =
        asks_for_merges ? std::nullopt : estimator.split(workers, Mode::Exact, is_fixed);
    if (!asks_for_rounding) offer(exact);
    for (const Compression each : {Compression::Int8, Compression::Int4}) {
      if (!exact || (situation.compression ? situation.compression != each
                                           : !may_lose || !estimator.is_remote(*exact)))
        continue;
      exact->encoding = {each};
      offer(exact);
    }
    if (!may_merge) continue;
    offer(estimator.split(workers, Mode::Local, is_fixed));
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
    if (plan.mode != Mode::Whole && !situation.batch.allows(share)) return false;
    covered += share;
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
  const double network = estimator.exact_exchange(*plan);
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

std::uint64_t Plan::part_of(WorkerId worker, std::uint64_t units) const {
  return mode == Mode::Whole ? units : shares.at(worker);
}

bool Plan::continues(const Plan& other) const {
  return mode == other.mode && is_lossy(*this) == is_lossy(other) &&
         code.coding == other.code.coding &&
         std::ranges::equal(shares, other.shares,
                            [](const auto& a, const auto& b) { return a.first == b.first; });
}

Traffic traffic_of(Mode mode, Encoding encoding) {
  if (!exchanges_gradients(mode)) return merges(mode) ? Traffic::Merges : Traffic::Nothing;
  return compression::is_lossy(encoding.compression) ? Traffic::RoundedGradients
                                                     : Traffic::Gradients;
}

Encoding closing(const Plan& plan, std::uint64_t steps) {
  const auto [compression, bits] = plan.encoding;
  return {
      compression,
      std::max(bits, std::min(kClosingBits, bits * (1 + 0.01 * real(steps) / real(plan.steps))))};
}

// If a slow worker of this host comes last, it sees nothing of the others' links. So a short merge
// proves little, and its correction falls only slowly, like the window of TCP grows.
void Corrections::observe(const Situation& situation, std::span<const Candidate> workers, Mode mode,
                          Encoding encoding, double seconds) {
  const bool is_remote = std::ranges::any_of(workers, &Candidate::is_remote);
  const double expected = exchange_seconds(situation, workers, encoding);
  double ratio = seconds / expected;
  if (merges(mode)) {
    if (is_remote)
      merges_ = std::max(0.7, merges_ * (1 + 0.2 * std::clamp(ratio / merges_ - 1, -0.1, 3.0)));
    return;
  }
  if (ratio > 1)
    ratio = 1 + (seconds - expected) / exchange_seconds(situation, workers, situation.lossless());
  std::vector<double>& recent = gradients_[is_remote];
  if (recent.size() == 9) recent.erase(recent.begin());
  recent.push_back(is_remote ? std::max(ratio, kLeastCorrection) : ratio);
}

// Fewer bits do not shorten a delay that the links cannot explain.
double Corrections::seconds(const Situation& situation, std::span<const Candidate> workers,
                            Mode mode, Encoding encoding) const {
  const bool is_remote = std::ranges::any_of(workers, &Candidate::is_remote);
  const double expected = exchange_seconds(situation, workers, encoding);
  if (merges(mode) && is_remote) return merges_ * expected;
  std::vector<double> recent = gradients_[is_remote];
  if (recent.size() < 3) return expected;
  std::ranges::sort(recent);
  const double ratio = recent[(recent.size() - 1) / 2];
  if (ratio <= 1 || encoding == situation.lossless()) return ratio * expected;
  return expected + (ratio - 1) * exchange_seconds(situation, workers, situation.lossless());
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

// Large buffers are mostly constant, so a merge sends little of them.
double Situation::bytes(Encoding encoding) const {
  const double bits[] = {32, 32 - 16 * bf16_share, 8.25, 4.25, encoding.bits};
  const double trained = float32_bytes - lossless_bytes;
  const bool is_sparse = encoding.compression == Compression::Sparse;
  return trained * bits[static_cast<int>(encoding.compression)] / 32 +
         (is_sparse ? kRoundBytes + std::min(lossless_bytes, trained / 320) : lossless_bytes);
}

Encoding Situation::lossless() const {
  const bool is_short = bf16_share > 0 && compression != Compression::Float32;
  return {is_short ? Compression::BFloat16 : Compression::Float32};
}

// Without aggregators all bytes pass the coordinator's link, up and down at the same time.
double exchange_seconds(const Situation& situation, std::span<const Candidate> workers,
                        Encoding encoding) {
  if (const auto found = spread(situation, workers, encoding)) return found->seconds;
  Link all{0, 0};
  for (const Candidate& worker : workers) {
    all.round_trip = std::max(all.round_trip, worker.link.round_trip);
    all.seconds_per_byte += worker.link.seconds_per_byte;
  }
  return all.seconds(situation.bytes(encoding) * (1 + 1 / situation.pieces));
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
    std::erase_if(plans, [&](const Plan& plan) {
      return plan.mode != current.mode || is_lossy(plan) != is_lossy(current);
    });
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
  Plan kept = current;
  if (merges(kept.mode) && best.continues(kept)) kept.encoding = estimator.fitting_encoding(kept);
  const bool keeps_shares = best.continues(current) &&
                            (!current.is_trial || best.mode == Mode::Exact) &&
                            best.mode != Mode::Alone && covers_its_steps(situation, current) &&
                            estimator.score(best) < kNewShares * estimator.score(kept);
  if (keeps_shares) best = kept;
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
  const std::string network = time_text(estimator.exact_exchange(plan));
  const auto [compression, size] = plan.encoding;
  const std::string bits = compression == Compression::Sparse
                               ? cat(" in ", fixed(size, size < 1 ? 2 : 1), " bits a weight")
                               : "";
  const std::string why =
      situation.local_steps > 0 || situation.compression > Compression::BFloat16
          ? "as you have asked"
          : cat("because an exchange takes ", network, " beside a step of ", step);
  std::string text = cat(plan.shares.size(), " workers ");
  if (plan.mode == Mode::Whole) {
    text += cat(
        "train whole batches (", join(shares, " + "), " between two merges", bits, "), because ",
        situation.batch.samples < 2 * situation.batch.least ? "a batch must stay whole"
                                                            : "a smaller batch is hardly faster");
  } else if (plan.mode == Mode::Local) {
    text += cat("split each batch (", join(shares, " + "), ") and merge", bits,
                plan.steps == 1 ? " at every step, " : cat(" after ", plan.steps, " local steps, "),
                why);
  } else if (is_lossy(plan)) {
    text += cat("split each batch (", join(shares, " + "), ") and send gradients in ",
                compression == Compression::Int8 ? 8 : 4, " bits, ", why);
  } else {
    text += cat("split each batch (", join(shares, " + "), ") and make exact steps, ", why);
  }
  if (out.empty()) return text;
  return cat(text, out.size() == 1 ? "; worker " : "; workers ", join(out),
             out.size() == 1 ? " sits" : " sit", " out, being too slow or too far away");
}

}  // namespace paceline::core::lockstep
