#include <cmath>
#include <utility>

#include "paceline/lockstep/planner/cost_model.h"

// The cost model of each mode.
namespace paceline::lockstep {
namespace {

using protocol::Mode;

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

// The workers all-reduce their gradients in each step.
class GradientModel final : public CostModel {
 public:
  using CostModel::CostModel;

  std::vector<Plan> plans(std::span<const Candidate> workers) const override {
    Plan plan{.mode = Mode::Synchronous};
    if (!split(plan, workers, estimator_.participation, Traffic::Gradients)) return {};
    plan.encoding = input_.gradient_encoding(estimator_.members(plan));
    return {with_old_sizes(std::move(plan))};
  }

  std::optional<Plan> renew(Plan current) const override {
    current.encoding = input_.gradient_encoding(estimator_.members(current));
    return covers_its_steps(current) ? std::optional(current) : std::nullopt;
  }

  double step_seconds(const Plan& plan) const override {
    return compute(plan, Traffic::Gradients) + estimator_.gradient_wait(plan) / real(plan.steps);
  }

  // In a script's own loop, each worker validates after an epoch, and a slow worker takes longer.
  // The others wait for it, or they pay for a takeover, and lack its help until it is back. In an
  // audit of such a loop, the workers make a step without the one that has the largest part.
  double amortized_overhead(const Plan& plan) const override {
    double delay = 0;
    double largest = 0;
    for (const Candidate& worker : estimator_.members(plan)) {
      const double part = real(plan.shares.at(worker.id)) / real(global_batch_);
      const double without = 2 * worker.takeover_seconds + part * worker.epoch_delay;
      delay = std::max(delay, std::min(worker.epoch_delay, without));
      largest = std::max(largest, part);
    }
    const double audit = compute(plan) / (1 - largest);
    return delay / std::max(1.0, real(input_.epoch_steps)) + audit / input_.audit_gap;
  }
};

class AloneModel final : public CostModel {
 public:
  using CostModel::CostModel;

  // Returns at most one plan. Another worker trains only if the main worker is no candidate.
  std::vector<Plan> plans(std::span<const Candidate> workers) const override {
    std::vector<Plan> plans;
    for (const Candidate& worker : workers) {
      if (worker.capacity < global_batch_ || (workers.front().is_main && !worker.is_main)) continue;
      Plan plan{.mode = Mode::Alone, .shares = {{worker.id, global_batch_}}};
      const double steps = std::clamp(kAloneRound / compute(plan), 1.0, 1000.0);
      // An unknown step may be long, and a machine that joins waits for the open rounds.
      plan.steps = worker.time ? static_cast<std::uint64_t>(steps) : 1;
      if (plans.empty() || score(plan) > score(plans.front())) plans = {plan};
    }
    return plans;
  }

  std::optional<Plan> renew(Plan) const override { return std::nullopt; }
  double step_seconds(const Plan& plan) const override { return compute(plan); }
};

// Each worker makes every step on its part of the batch. They merge their weights after each round.
class MergeModel final : public CostModel {
 public:
  using CostModel::CostModel;

  std::vector<Plan> plans(std::span<const Candidate> workers) const override {
    Plan plan{.mode = Mode::Local};
    if (!split(plan, workers, Participation::OnTime)) return {};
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
    const auto [compression, bits, final_bits] = plan.encoding;
    const double loss_per_step =
        kLossOfMerging + (compression == Compression::Sparse ? kLossOfOneBit / bits : 0);
    return speedup / (1 + loss_per_step * real(plan.steps) * (1 - 1 / speedup));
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

}  // namespace paceline::lockstep
