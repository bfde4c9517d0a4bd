#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/lockstep/planner/choice.h"
#include "paceline/lockstep/planner/cost_model.h"

// The cost model of each mode.
namespace paceline::core::lockstep {
namespace {

using protocol::Mode;

// Seconds of a step below which Paceline's own overhead hides the speeds of the workers.
constexpr double kShortStep = 0.01;
constexpr std::uint64_t kLocalSteps[] = {1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64};
constexpr double kCheapBits = 0.3;  // Fewer bits save hardly any time on a host.
constexpr double kMaxBits = 2;
constexpr double kLinkShare = 0.8;         // Target share of a round for sending its merge.
constexpr double kSecondsPerBit = 1.5e-9;  // A host's time for sending and applying messages.
// Minimum gain for which merges become rarer than the steps. Their harm differs widely by task.
constexpr double kRarerMerges = 1.2;
// Loss of learning for each step of a round, and further loss with messages of one bit.
constexpr double kLossOfMerging = 0.15;
constexpr double kLossOfOneBit = 0.04;

std::string time_text(double seconds) {
  if (seconds >= 10) return cat(fixed(seconds, 0), " s");
  if (seconds >= 1) return cat(fixed(seconds, 1), " s");
  return cat(fixed(1e3 * seconds, seconds < 0.01 ? 1 : 0), " ms");
}

// Shows relative shares. Counts of samples cover a whole accumulation window, so they could exceed
// the batch size that the user has set, and look like a mistake.
std::string shares_text(const Plan& plan) {
  double all = 0;
  for (const auto& [id, share] : plan.shares) all += real(share);
  std::vector<std::string> shares;
  for (const auto& [id, share] : plan.shares)
    shares.push_back(cat(fixed(100 * real(share) / all, 0), "%"));
  return join(shares, " + ");
}

std::string sitting_out_text(const Estimator& estimator, const Plan& plan) {
  std::set<WorkerId> ids;
  for (const Candidate& worker : estimator.all) ids.insert(worker.id);
  std::vector<std::string> out;
  for (const WorkerId id : ids) {
    if (!plan.shares.contains(id)) out.push_back(cat(id));
  }
  if (out.empty()) return "";
  return cat(out.size() == 1 ? "; worker " : "; workers ", join(out),
             out.size() == 1 ? " is" : " are", " idle, because more workers would not save time");
}

std::string resizing_text(const Candidates& all) {
  double seconds = 0;
  for (const Candidate& worker : all) seconds = std::max(seconds, worker.resizes.seconds());
  if (seconds < 1) return "";
  return cat("; the first step with a new share took ", time_text(seconds), " longer");
}

std::string split_text(const Estimator& estimator, const Plan& plan, double step,
                       const std::string& action) {
  const std::string why =
      estimator.input.user.merges || estimator.input.user.forces_sharing
          ? "as you have asked"
          : cat("because an exchange takes ", time_text(estimator.lossless_exchange(plan)),
                " beside a step of ", time_text(step));
  const sync::Batching& batch = estimator.input.batch;
  const bool keeps_batches = batch.grain > 1 && batch.multiple % batch.grain == 0;
  const char* const division =
      keeps_batches ? "share the batches of each step" : "split each batch";
  return cat(plan.shares.size(), " workers ", division, " (", shares_text(plan), ") and ", action,
             ", ", why, sitting_out_text(estimator, plan), resizing_text(estimator.all));
}

// The workers all-reduce their gradients in each step.
class GradientModel final : public CostModel {
 public:
  using CostModel::CostModel;

  std::optional<Plan> synchronous_plan(std::span<const Candidate> workers,
                                       Participation participation) const {
    Plan plan{.mode = Mode::Synchronous, .encoding = input_.lossless()};
    if (!split(plan, workers, participation, Traffic::Gradients)) return std::nullopt;
    return with_old_sizes(std::move(plan));
  }

  std::vector<Plan> plans(std::span<const Candidate> workers) const override {
    const std::optional<Plan> plan = synchronous_plan(workers, estimator_.participation);
    return plan ? std::vector{*plan} : std::vector<Plan>();
  }

  std::optional<Plan> renew(Plan current) const override {
    return covers_its_steps(current) ? std::optional(current) : std::nullopt;
  }

  double step_seconds(const Plan& plan) const override {
    return compute(plan, Traffic::Gradients) + estimator_.gradient_wait(plan) / real(plan.steps);
  }

  // In a script's own loop, each worker validates after an epoch, and a slow worker takes longer.
  // The others wait for it, or they pay for a takeover, and lack its help until it is back. In an
  // audit of such a loop, the workers make a step without the one that has the largest part.
  double upkeep(const Plan& plan) const override {
    double delay = 0;
    double largest = 0;
    for (const Candidate& worker : estimator_.members(plan)) {
      const double part = real(plan.shares.at(worker.id)) / real(units_);
      const double without = 2 * worker.takeover_price + part * worker.epoch_delay;
      delay = std::max(delay, std::min(worker.epoch_delay, without));
      largest = std::max(largest, part);
    }
    const double audit = compute(plan) / (1 - largest);
    return delay / std::max(1.0, real(input_.epoch_steps)) + audit / input_.audit_gap;
  }

  std::string explain(const Plan& plan) const override {
    std::string action = "make synchronous steps";
    if (const std::string backend = input_.backend(plan); !backend.empty()) {
      action += cat(" over ", backend, " (not encrypted)");
    } else if (estimator_.is_remote(plan)) {
      action += " over TLS";
    }
    return split_text(estimator_, plan, compute(plan), action);
  }
};

class AloneModel final : public CostModel {
 public:
  using CostModel::CostModel;

  // Returns at most one plan. It prefers the main worker unless another one is clearly faster,
  // because the main script needs the model to validate and save.
  std::vector<Plan> plans(std::span<const Candidate> workers) const override {
    std::optional<std::pair<double, Plan>> best;
    for (const Candidate& worker : workers) {
      if (worker.capacity < units_) continue;
      Plan plan{.mode = Mode::Alone, .shares = {{worker.id, units_}}};
      const double steps = std::clamp(kAloneRound / compute(plan), 1.0, 1000.0);
      // An unknown step may be long, and a machine that joins waits for the open rounds.
      plan.steps = worker.time ? static_cast<std::uint64_t>(steps) : 1;
      const bool is_known =
          worker.is_main ? worker.time || worker.has_weights : !worker.is_on_trial;
      const double trust = is_known ? 1 : worker.time ? 0.95 : 0.5;
      const double merit = score(plan) * (worker.is_main ? kMinGain : 1) * trust;
      if (!best || merit > best->first) best = {merit, std::move(plan)};
    }
    return best ? std::vector{best->second} : std::vector<Plan>();
  }

  std::optional<Plan> renew(Plan) const override { return std::nullopt; }
  double step_seconds(const Plan& plan) const override { return compute(plan); }

  std::string explain(const Plan& plan) const override {
    const WorkerId trainer = plan.shares.begin()->first;
    std::string timed;
    if (input_.timed && estimator_.all.size() > 1) {
      timed = cat("a shared step took ", time_text(input_.timed->shared), ", and a step alone ",
                  time_text(input_.timed->alone), ", and ");
    }
    return cat("worker ", trainer, " trains alone, because ", timed, obstacle(trainer));
  }

 private:
  // Gives the times, and calls no worker slow. With a high fixed cost per step, an identical worker
  // also needs long for a small part.
  std::string small_part_text(WorkerId trainer) const {
    const std::string whole = time_text(estimator_.alone);
    constexpr const char* kFix = "; a larger batch (which changes the training)";
    if (estimator_.alone < kShortStep)
      return cat("a step of ", whole, " is too short to share", kFix, " would help");
    const std::uint64_t part = std::max(input_.batch.min_part, units_ / 12);
    double seconds = HUGE_VAL;
    for (const Candidate& worker : estimator_.all) {
      if (worker.id == trainer) continue;
      const double overhead = estimator_.overhead(worker, Traffic::Gradients);
      seconds = std::min(seconds, estimator_.time_of(worker).of(part) + overhead);
    }
    return cat("another worker would need ", time_text(seconds), " for ",
               fixed(100 * real(part) / real(units_), 0), "% of a batch, and a whole step takes ",
               whole, kFix, " or a faster machine would help");
  }

  // Says why the run does not share, although the cost model expects faster steps. `step` is in
  // seconds, and includes the upkeep.
  const char* cost_text(double step) const {
    if (step * kMinGain >= estimator_.alone)
      return "another worker would cost more time in audits and between epochs than it saves";
    if (!input_.may_share)
      return "the last try of sharing has lost time. The run tries again later";
    return "too few steps remain to make up for the start-up cost of another worker";
  }

  // Says what would let a second worker help.
  std::string obstacle(WorkerId trainer) const {
    if (estimator_.all.size() == 1) return "no other worker is there";
    if (input_.is_indivisible()) return "its batch cannot be divided";
    const GradientModel gradients(estimator_);
    const auto plan = gradients.synchronous_plan(estimator_.all, Participation::Useful);
    const auto is_nearly_all = [&](const auto& share) { return 12 * share.second > 11 * units_; };
    if (!plan || std::ranges::any_of(plan->shares, is_nearly_all)) return small_part_text(trainer);
    if (gradients.compute(*plan) * kMinGain > estimator_.alone)
      return "a part of a batch is hardly faster than the whole; a larger batch (which changes the "
             "training) would help";
    const double step = gradients.step_seconds(*plan);
    if (step * kMinGain < estimator_.alone)
      return cat(cost_text(step + gradients.upkeep(*plan)),
                 "; --split-batches on uses all workers");
    const bool may_merge = input_.suits_merges && !input_.user.is_exact;
    return cat("an exchange takes ", time_text(estimator_.lossless_exchange(*plan)),
               " and a whole step ", time_text(estimator_.alone), "; ", kNetworkObstacle,
               may_merge ? ". Or try --merge, which sends less, but changes the result" : "");
  }
};

// Each worker makes every step on its part of the batch. They merge their weights after each round.
class MergeModel final : public CostModel {
 public:
  using CostModel::CostModel;

  std::vector<Plan> plans(std::span<const Candidate> workers) const override {
    Plan plan{.mode = Mode::Local};
    if (!split(plan, workers, Participation::Punctual)) return {};
    return {with_old_sizes(with_best_round(std::move(plan)))};
  }

  std::optional<Plan> renew(Plan current) const override {
    if (!rules_of(input_.activity).is_typical || !covers_its_steps(current)) return std::nullopt;
    fit_encoding(current);
    return current;
  }

  double step_seconds(const Plan& plan) const override {
    const double own = compute(plan, Traffic::Merges);
    const double network = exchange(plan, plan.encoding);
    // Within one host, the exchange uses the cores that train, so it cannot overlap with the steps.
    if (!estimator_.is_remote(plan)) return own + network / real(plan.steps);
    const double at_epoch_end = input_.epoch_steps > 0 ? network / real(input_.epoch_steps) : 0;
    return std::max(own, network / real(plan.steps)) + at_epoch_end;
  }

  void begin_trial(Plan& plan) const override {
    CostModel::begin_trial(plan);
    plan.steps = std::min(plan.steps, kFewSteps);
  }

  std::string explain(const Plan& plan) const override {
    const auto when =
        plan.steps == 1 ? " at every step" : cat(" after ", plan.steps, " local steps");
    return split_text(estimator_, plan, compute(plan), cat("merge", bits_text(plan), when));
  }

 private:
  // Chooses the steps between two messages. It stops at the first longer round that is worse.
  Plan with_best_round(Plan plan) const {
    const std::optional<std::uint64_t>& given = input_.user.merge_steps;
    const bool is_under_way =
        std::ranges::all_of(estimator_.members(plan), &Candidate::has_weights);
    std::optional<std::pair<double, Plan>> best;
    for (const std::uint64_t steps : given ? std::span(&*given, 1) : kLocalSteps) {
      plan.steps = steps;
      fit_encoding(plan);
      double merit = score(plan);
      if (steps == 1 && merit > (is_under_way ? 1 : kMinGain)) merit *= kRarerMerges;
      if (best && merit <= best->first) break;
      best = {merit, plan};
    }
    return best->second;
  }

  double learning_speedup(const Plan& plan, double speedup) const override {
    if (speedup <= 1) return speedup;
    const auto [compression, bits, closing] = plan.encoding;
    const double loss_per_step =
        kLossOfMerging + (compression == Compression::Sparse ? kLossOfOneBit / bits : 0);
    return speedup / (1 + loss_per_step * real(plan.steps) * (1 - 1 / speedup));
  }

  static std::string bits_text(const Plan& plan) {
    const auto [compression, bits, closing] = plan.encoding;
    if (compression != Compression::Sparse) return "";
    return cat(" in ", fixed(bits, bits < 1 ? 2 : 1), " bits per weight");
  }

  double transfer_size(const Candidate& worker) const override {
    return worker.has_weights || worker.has_base ? 0 : 1;
  }

  double exchange(const Plan& plan, Encoding encoding) const {
    return input_.corrections.merge_seconds(input_, estimator_.members(plan), encoding);
  }

  double host_seconds_per_bit() const {
    return kSecondsPerBit * input_.float32_bytes / sizeof(float);
  }

  void fit_encoding(Plan& plan) const {
    plan.encoding = fitting_encoding(plan);
    plan.seconds_per_bit = host_seconds_per_bit() + exchange(plan, {Compression::Sparse, 2}) -
                           exchange(plan, {Compression::Sparse, 1});
  }

  // A merge must be back before the next one is due. Within one host, encoding would save nothing.
  Encoding fitting_encoding(const Plan& plan) const {
    const Compression wanted = input_.user.compression.value_or(
        estimator_.is_remote(plan) ? Compression::Sparse : Compression::Float32);
    if (!compression::is_lossy(wanted)) return {};
    const double seconds = kLinkShare * compute(plan, Traffic::Merges) * real(plan.steps);
    const double latency = exchange(plan, {wanted, 0});
    // Further bits would cost more time than they gain in learning.
    const double useful = std::clamp(
        std::sqrt(0.5 * kLossOfOneBit * real(plan.steps) * seconds / host_seconds_per_bit()),
        kCheapBits, kMaxBits);
    double bits = 1;
    for (int i = 0; i < 2; ++i) {  // The time is nearly linear in the bits.
      const double transfer = std::max(exchange(plan, {wanted, bits}) - latency, 1e-12);
      bits = std::clamp(bits * (seconds - latency) / transfer, kMinBits, useful);
    }
    return {wanted, std::round(bits / kMinBits) * kMinBits};
  }
};

}  // namespace

std::unique_ptr<CostModel> CostModel::of(Mode mode, const Estimator& estimator) {
  switch (mode) {
    case Mode::Alone:
      return std::make_unique<AloneModel>(estimator);
    case Mode::Local:
      return std::make_unique<MergeModel>(estimator);
    default:
      return std::make_unique<GradientModel>(estimator);
  }
}

}  // namespace paceline::core::lockstep
