#include "paceline/parameter_server/coordinator/samples/assignment.h"

#include <algorithm>
#include <cmath>
#include <deque>
#include <limits>
#include <map>
#include <set>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/core/sample_order.h"
#include "paceline/parameter_server/coordinator/samples/leases.h"
#include "paceline/parameter_server/coordinator/samples/part_planner.h"

namespace paceline::parameter_server {
namespace {

constexpr double kWeightResolution = 0x1p32;

double ratio(std::uint64_t part, std::uint64_t whole) {
  return static_cast<double>(part) / static_cast<double>(std::max<std::uint64_t>(whole, 1));
}

std::uint64_t positions_of(std::span<const PendingPush> pushes) {
  std::uint64_t positions = 0;
  for (const PendingPush& push : pushes) positions += count_of(push.trained);
  return positions;
}

// Converts the weights that scripts have given their pushes. `fallback` gives a missing one.
Weights weigh_as_scripts_say(std::span<const PendingPush> pushes, const auto& fallback) {
  double largest = std::numeric_limits<double>::min();
  for (const PendingPush& push : pushes)
    largest = std::max(largest, push.reduction.weight.value_or(0));
  Weights weights;
  for (const PendingPush& push : pushes) {
    const std::optional<double>& own = push.reduction.weight;
    weights.add(own ? static_cast<std::uint64_t>(std::max(*own, 0.0) / largest * kWeightResolution)
                    : fallback(push));
  }
  return weights;
}

// Each sample goes to one worker.
class Disjoint : public Assignment {
 public:
  explicit Disjoint(const AssignmentParts& parts) : parts_(parts) {}

  bool has_more_for(WorkerId worker) const override {
    return ledger_.has_free_for(worker, has_others());
  }

  void give_back(std::span<const Batch> batches) override {
    for (const Batch& batch : batches) ledger_.give_back(batch);
  }

  Settlement settle(std::span<const PendingPush> pushes) override {
    Settlement settlement;
    for (const PendingPush& push : pushes) {
      const WorkerId worker = push.id.worker;
      for (const Batch& batch : push.trained) ledger_.applied(batch);
      settlement.applied.push_back({worker, count_of(push.trained)});
      for (const Batch& batch : push.failed) {
        if (ledger_.failed(batch, worker)) settlement.skipped.push_back({push.id, batch});
      }
    }
    return settlement;
  }

 protected:
  bool has_others() const { return roster_.ready_count() > 1; }

  const AssignmentParts parts_;
  const Roster& roster_ = parts_.roster;
  Ledger& ledger_ = parts_.ledger;
  const MainLoop& main_ = parts_.main;
};

// Each worker takes a whole batch, as in the papers. So a superstep grows with the workers.
class WholeBatches final : public Disjoint {
 public:
  using Disjoint::Disjoint;

  std::uint64_t step_size() const override { return parts_.options.batch_size; }

  std::optional<Batch> lease(WorkerId worker) override {
    const std::uint64_t workers = roster_.ready_count() + parts_.slots.away().size();
    const std::uint64_t planned = parts_.strategy.planned_size(
        std::max(workers * step_size(), step_size()), ledger_.free_count());
    return ledger_.lease(worker, step_size(), planned, has_others());
  }

  // A gradient weighs as much as its samples.
  Weights weigh(std::span<const PendingPush> pushes) const override {
    Weights weights;
    const std::uint64_t planned = pushes.front().first.planned;
    bool is_one_superstep = true;
    for (const PendingPush& push : pushes) {
      const std::uint64_t weight = count_of(push.trained);
      weights.add(weight);
      weights.share += ratio(weight, push.first.planned);
      is_one_superstep = is_one_superstep && push.first.planned == planned;
    }
    // One division makes a whole superstep exactly 1.
    if (is_one_superstep) weights.share = ratio(weights.total, planned);
    return weights;
  }
};

// Each worker takes an equal part of a script's batch. So a superstep is one step of the script.
class EqualParts : public Disjoint {
 public:
  using Disjoint::Disjoint;

  std::uint64_t step_size() const override { return roster_.split().positions; }

  std::optional<Batch> lease(WorkerId worker) override {
    if (!has_more_for(worker)) return std::nullopt;
    const Batch free = ledger_.peek(worker, has_others());
    const std::uint64_t size = roster_.split().part_size(free.begin, free.count, parts());
    return ledger_.lease(worker, size, superstep_size(), has_others());
  }

  // Only the script knows its tokens, and the samples of an epoch's short last batch.
  Weights weigh(std::span<const PendingPush> pushes) const override {
    const auto positions = [](const PendingPush& push) { return count_of(push.trained); };
    Weights weights = weigh_as_scripts_say(pushes, positions);
    weights.share = ratio(positions_of(pushes), step_size());
    return weights;
  }

 private:
  virtual std::uint64_t parts() const { return roster_.ready_count(); }  // of a batch
  virtual std::uint64_t superstep_size() const { return step_size(); }
};

// Under the other policies a worker takes the next part whenever it is released. But all meet at
// the end of an epoch, so a straggler gets no part that would keep the others waiting there.
class PartsOnDemand : public EqualParts {
 public:
  using EqualParts::EqualParts;

  bool is_supplied(const LeasedSamples& samples, std::uint64_t reads_ahead) const override {
    return samples.size() > reads_ahead * usual_size();
  }

  // Each worker gets its first part of an epoch, so that its speed is measured again.
  bool has_more_for(WorkerId worker) const override {
    const Batch free = ledger_.peek(worker, has_others());
    const auto last = epoch_ends_.find(worker);
    const bool is_first = last == epoch_ends_.end() || last->second != ledger_.samples();
    return free.count > 0 && (is_first || ledger_.has_returned() || !would_finish_last(worker));
  }

  std::optional<Batch> lease(WorkerId worker) override {
    const std::optional<Batch> part = EqualParts::lease(worker);
    if (part) epoch_ends_[worker] = ledger_.samples();
    return part;
  }

 protected:
  std::uint64_t parts() const override { return roster_.split().parts(roster_.ready_count()); }

 private:
  std::uint64_t usual_size() const { return step_size() / parts(); }

  // Can faster workers finish their own parts and all free ones, before this one finishes another?
  bool would_finish_last(WorkerId worker) const {
    const auto seconds = [&](WorkerId id) {
      return to_seconds(parts_.stats.workers[id.value].compute);
    };
    const auto queued = [&](WorkerId id) {
      return static_cast<double>(1 + roster_.reads_ahead(id));
    };
    double parts = 0;
    for (const WorkerId other : roster_.ready_workers()) {
      if (parts_.stats.workers[other.value].state == core::WorkerStats::State::Late) continue;
      if (seconds(other) == 0 || seconds(other) >= seconds(worker)) continue;
      parts += std::max(
          0.0, std::floor(queued(worker) * seconds(worker) / seconds(other) - queued(other)));
    }
    return parts >= ratio(ledger_.free_count(), usual_size());
  }

  std::map<WorkerId, std::uint64_t> epoch_ends_;  // End of the epoch of each worker's last part.
};

// Under an asynchronous policy, each push of a script is an update of its own, with the learning
// rate and the clipping of its step. That also holds at a barrier. Only busy servers make the run
// merge them (push_queue.h).
//
// With whole batches, an update counts as at most 2/n of a step. Otherwise four workers could
// diverge at a learning rate that suits one machine (docs/explanation/learning.md).
class StepsOnDemand : public PartsOnDemand {
 public:
  using PartsOnDemand::PartsOnDemand;

  void hold_back(std::vector<PendingPush>& pushes) override {
    for (PendingPush& push : std::exchange(pushes, {})) held_.push_back(std::move(push));
  }

  std::vector<PendingPush> take_complete() override {
    if (held_.empty()) return {};
    std::vector<PendingPush> update{std::move(held_.front())};
    held_.pop_front();
    return update;
  }

  Weights weigh(std::span<const PendingPush> pushes) const override {
    const std::uint64_t planned = pushes.front().first.planned;
    Weights weights = PartsOnDemand::weigh(pushes);
    weights.share = ratio(positions_of(pushes), planned);
    weights.steps = steps_in(planned);
    return weights;
  }

  double steps_in(std::uint64_t planned) const override {
    return std::clamp(ratio(planned, step_size()), 1.0, kMaxStepsInFlight);
  }

 private:
  static constexpr double kMaxStepsInFlight = 2;

  // A late worker has nothing in flight, so it must not shrink the updates of the others.
  std::uint64_t superstep_size() const override {
    const std::uint64_t ready = roster_.ready_count();
    const std::uint64_t late =
        std::min<std::uint64_t>(parts_.slots.count(SlotState::Cancelled), ready);
    return std::max((ready - late) * step_size() / parts(), step_size());
  }

  std::deque<PendingPush> held_;  // Empty between two decisions.
};

// The same for batches that can be divided. The PartPlanner gives the main worker one part of each
// batch, as long as the run trusts that worker.
class PlannedParts : public StepsOnDemand {
 public:
  using StepsOnDemand::StepsOnDemand;

  bool is_supplied(const LeasedSamples& samples, std::uint64_t reads_ahead) const override {
    return samples.batches().size() > reads_ahead;
  }

  bool has_more_for(WorkerId worker) const override {
    if (!main_.is_trusted()) return StepsOnDemand::has_more_for(worker);
    return planner_.next(worker).has_value();
  }

  std::optional<Batch> lease(WorkerId worker) override {
    if (!main_.is_trusted()) return StepsOnDemand::lease(worker);
    const std::optional<protocol::Range> part = planner_.next(worker);
    if (!part) return std::nullopt;
    planner_.leased(worker, *part);
    return ledger_.lease(*part, step_size());
  }

  // Only a takeover ends the wait for a helper whose script has left its loop.
  bool must_wait(WorkerId worker) const override {
    return leads(worker) && parts_.options.takes_over && planner_.is_main_early();
  }
  std::uint64_t outdated_samples(WorkerId worker) const override {
    return leads(worker) ? planner_.outdated_main_samples() : 0;
  }
  bool may_cancel(WorkerId worker) const override { return !leads(worker); }
  std::vector<Batch> stranded() const override {
    return leads(main_.worker()) ? planner_.stranded() : std::vector<Batch>();
  }

 private:
  bool leads(WorkerId worker) const { return worker == main_.worker() && main_.is_trusted(); }

  PartPlanner planner_{parts_};
};

// A script may save its loader's position with its weights. These must then have no part of a later
// batch, because a resume would train that part again. So the helpers still lead the main worker,
// but their pushes wait on the servers until it has pushed its own part of their batch.
class PartsInOrder final : public PlannedParts {
 public:
  using PlannedParts::PlannedParts;

  void hold_back(std::vector<PendingPush>& pushes) override {
    for (PendingPush& push : std::exchange(pushes, {})) early_.push_back(std::move(push));
  }

  std::vector<PendingPush> take_complete() override {
    std::vector<PendingPush> due;
    for (PendingPush& push : std::exchange(early_, {})) {
      const bool waits = !push.trained.empty() && push.failed.empty() && is_early(push.first);
      (waits ? early_ : due).push_back(std::move(push));
    }
    PlannedParts::hold_back(due);
    return PlannedParts::take_complete();
  }

  std::vector<PendingPush> take_early() override { return std::exchange(early_, {}); }

  // A helper must go on if the main worker waits for its part.
  bool must_wait(WorkerId worker) const override {
    if (worker == main_.worker()) return PlannedParts::must_wait(worker);
    const auto is_own = [&](const PendingPush& push) { return push.id.worker == worker; };
    const auto is_awaited = [&](const Batch& part) { return batch_of(part) <= main_.next_batch(); };
    return std::ranges::count_if(early_, is_own) >= kMaxEarlyPushes &&
           std::ranges::none_of(parts_.leases[worker].samples.batches(), is_awaited);
  }

 private:
  // Of one helper. Each costs the servers the memory of a gradient, and is staler than the last.
  static constexpr std::ptrdiff_t kMaxEarlyPushes = 2;

  std::uint64_t batch_of(const Batch& part) const { return part.begin / step_size(); }
  // A successor of the main worker may have no part of a batch that its predecessor has begun.
  bool is_early(const Batch& part) const {
    const bool is_main_first = main_.worker() == WorkerId{0} && main_.is_trusted();
    return is_main_first && batch_of(part) >= main_.next_batch();
  }

  std::vector<PendingPush> early_;
};

bool has_position(const std::string& start) {
  const auto said = parse_json_or_null(start, kPeerJson);
  return said.contains("has_position") && said["has_position"] == true;
}

// BSP makes the steps of one machine only if each update has exactly one batch. But its barrier
// may come before that, when a worker leaves, fails or sends corrupt gradients. The other pushes
// then wait here, and the next superstep computes the missing parts from the same parameters.
class OneBatchAtATime final : public EqualParts {
 public:
  using EqualParts::EqualParts;

  bool is_supplied(const LeasedSamples& samples, std::uint64_t) const override {
    return samples.size() > 0;
  }

  // The main worker gets one part of each batch, so a batch does not begin without it.
  bool has_more_for(WorkerId worker) const override {
    const Batch free = ledger_.peek(worker, has_others());
    if (free.count == 0 || free.begin >= batch_end() || is_absent(worker)) return false;
    if (!main_.is_trusted()) return true;
    const bool has_begun = free.begin / step_size() < main_.next_batch();
    if (worker == main_.worker()) return !has_begun || main_.may_repeat(free);
    if (main_.is_awaited()) return false;
    if (has_begun || parts_.leases[main_.worker()].samples.size() > 0) return true;
    const bool is_first = free.begin % step_size() == 0;
    if (!roster_.is_ready(main_.worker())) return !is_first;
    // Workers get their parts by rank, so a successor of worker 0 may come after this worker.
    return !is_last_part(free) && (!is_first || worker < main_.worker());
  }

  std::vector<Batch> stranded() const override {
    const auto can_train = [&](WorkerId worker) { return has_more_for(worker); };
    if (!roster_.is_ready(main_.worker()) ||
        std::ranges::any_of(roster_.ready_workers(), can_train))
      return {};
    return ledger_.free_between(0, batch_end());
  }

  void hold_back(std::vector<PendingPush>& pushes) override {
    for (PendingPush& push : std::exchange(pushes, {}))
      (push.trained.empty() || !push.failed.empty() ? pushes : held_).push_back(std::move(push));
  }

  std::vector<PendingPush> take_complete() override {
    if (positions_of(held_) < ledger_.open_before(batch_end())) return {};
    return std::exchange(held_, {});
  }

 private:
  // Samples that another worker has given back matter more than a loop's count.
  bool is_absent(WorkerId worker) const {
    const std::uint64_t batch = ledger_.first_open() / step_size();
    return roster_.is_absent(worker, batch) && main_.is_trusted() && !ledger_.has_returned();
  }

  std::uint64_t parts() const override {
    const auto is_present = [&](WorkerId worker) { return !is_absent(worker); };
    return static_cast<std::uint64_t>(std::ranges::count_if(roster_.ready_workers(), is_present));
  }

  // A small batch has fewer parts than the run has workers.
  bool is_last_part(const Batch& free) const {
    const std::uint64_t size = roster_.split().part_size(free.begin, free.count, parts());
    return size == free.count || free.begin + size == batch_end();
  }

  std::uint64_t batch_end() const { return (ledger_.first_open() / step_size() + 1) * step_size(); }

  std::vector<PendingPush> held_;
};

// The samples of a superstep are leased together, to all workers, and are applied together.
class SharedSuperstep : public Assignment {
 public:
  SharedSuperstep(const Strategy& strategy, std::uint64_t batch_size, std::uint32_t partitions,
                  std::uint64_t size, Ledger& ledger, std::optional<Batch> superstep)
      : strategy_(strategy),
        batch_size_(batch_size),
        partitions_(partitions),
        size_(size),
        ledger_(ledger),
        superstep_(superstep) {}

  std::uint64_t step_size() const override { return partitions_ * batch_size_; }
  std::uint32_t batches() const override { return partitions_; }
  bool has_more_for(WorkerId) const override { return ledger_.has_free(); }

  std::optional<Batch> lease(WorkerId worker) override {
    const std::uint64_t size = size_ - ledger_.peek(worker, false).begin % ledger_.unit();
    const std::uint64_t planned = std::min(size_, ledger_.free_count());
    if (!superstep_) superstep_ = ledger_.lease(worker, size, planned, false);
    return superstep_;
  }

  void give_back(std::span<const Batch>) override {}  // The other workers still compute them.

  Weights weigh(std::span<const PendingPush>) const override {
    return {superstep_->count, std::min(batch_size_, superstep_->count),
            ratio(superstep_->count, superstep_->planned)};
  }

  // Several workers have computed each sample. The statistics divide them among the pushes.
  Settlement settle(std::span<const PendingPush> pushes) override {
    const Batch batch = *std::exchange(superstep_, std::nullopt);
    ledger_.applied(batch);
    std::vector<double> until;  // [pushes] Sum of the credits up to each one.
    for (const PendingPush& push : pushes)
      until.push_back((until.empty() ? 0 : until.back()) + credit_of(push, pushes));
    Settlement settlement;
    std::uint64_t given = 0;
    for (std::size_t i = 0; i < pushes.size(); ++i) {
      const auto end = static_cast<std::uint64_t>(
          std::llround(static_cast<double>(batch.count) * until[i] / until.back()));
      settlement.applied.push_back({pushes[i].id.worker, end - given});
      given = end;
    }
    return settlement;
  }

 protected:
  const Strategy& strategy_;

 private:
  // With partitioned data, the pushes of a group divide the samples of its partitions.
  double credit_of(const PendingPush& push, std::span<const PendingPush> pushes) const {
    const auto partitions = strategy_.partitions_of(push.id.worker);
    const std::vector<std::uint64_t>& sizes = strategy_.holders().sizes();
    if (partitions.empty() || partitions.back() >= sizes.size()) return 1;
    const auto is_in_group = [&](const PendingPush& other) {
      return std::ranges::equal(strategy_.partitions_of(other.id.worker), partitions);
    };
    return core::share_of(partitions, sizes) /
           static_cast<double>(std::ranges::count_if(pushes, is_in_group));
  }

  std::uint64_t batch_size_;
  std::uint32_t partitions_;
  std::uint64_t
      size_;  // Samples of a whole superstep. It never reaches into a script's next batch.
  Ledger& ledger_;
  std::optional<Batch> superstep_;  // null: none is leased
};

// A superstep is one batch, whose samples lie in the partitions of the data. Each group
// pushes the mean gradient of its own samples. The update weights these means, as it does the parts
// of a batch, and so needs no decoding (ADR 33).
class GroupMeans final : public SharedSuperstep {
 public:
  GroupMeans(const Strategy& strategy, std::uint64_t positions, Ledger& ledger,
             std::optional<Batch> superstep)
      : SharedSuperstep(strategy, positions, 1, positions, ledger, superstep) {}

  double share_of(WorkerId worker) const override {
    return core::share_of(strategy_.partitions_of(worker), strategy_.holders().sizes());
  }

  // Only one push of each group counts.
  Weights weigh(std::span<const PendingPush> pushes) const override {
    const Weights own = weigh_as_scripts_say(pushes, [&](const PendingPush& push) {
      return static_cast<std::uint64_t>(share_of(push.id.worker) * kWeightResolution);
    });
    Weights weights{.share = 1};
    std::set<std::uint32_t> counted;  // The first partition of each group.
    for (std::size_t i = 0; i < pushes.size(); ++i) {
      const auto partitions = strategy_.partitions_of(pushes[i].id.worker);
      const bool counts =
          own.each[i] > 0 && !partitions.empty() && counted.insert(partitions.front()).second;
      weights.add(counts ? own.each[i] : 0);
    }
    return weights;
  }
};

}  // namespace

double Assignment::steps_of(std::uint64_t samples, std::uint64_t planned) const {
  return ratio(samples, planned) * steps_in(planned);
}

std::unique_ptr<Assignment> make_assignment(const AssignmentParts& parts,
                                            std::optional<Batch> superstep) {
  const auto& [options, out, strategy, roster, slots, stats, ledger, leases, costs, main] = parts;
  const core::BatchSplit& split = roster.split();
  if (const GradientCode* const code = strategy.code()) {
    if (strategy.group()->coding().has_plain_pushes)
      return std::make_unique<GroupMeans>(strategy, roster.superstep_size(), ledger, superstep);
    const std::uint64_t size =
        split.is_split() ? split.partition_size(code->partitions()) : options.batch_size;
    return std::make_unique<SharedSuperstep>(strategy, size, code->partitions(),
                                             roster.superstep_size(), ledger, superstep);
  }
  const bool is_script = options.stream_unit == StreamUnit::Batches;
  if (is_script && strategy.policy().is_asynchronous()) {
    if (split.is_split() && has_position(roster.start()))
      return std::make_unique<PartsInOrder>(parts);
    if (split.is_split()) return std::make_unique<PlannedParts>(parts);
    return std::make_unique<StepsOnDemand>(parts);
  }
  if (!split.is_split()) return std::make_unique<WholeBatches>(parts);
  if (strategy.policy().applies_whole_supersteps()) return std::make_unique<OneBatchAtATime>(parts);
  return std::make_unique<PartsOnDemand>(parts);
}

}  // namespace paceline::parameter_server
