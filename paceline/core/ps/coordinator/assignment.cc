#include "paceline/core/ps/coordinator/assignment.h"

#include <algorithm>
#include <utility>

#include "paceline/core/ps/coordinator/leased_samples.h"

namespace paceline::core::ps {
namespace {

double ratio(std::uint64_t part, std::uint64_t whole) {
  return static_cast<double>(part) / static_cast<double>(std::max<std::uint64_t>(whole, 1));
}

class DisjointBatches final : public Assignment {
 public:
  DisjointBatches(std::uint64_t batch_size, const Roster& roster, const WorkerSlots& slots,
                  Ledger& ledger)
      : batch_size_(batch_size), roster_(roster), slots_(slots), ledger_(ledger) {}

  std::uint64_t step_size() const override { return batch_size_; }

  std::uint64_t superstep_size() const override {
    return (roster_.ready_count() + slots_.away().size()) * batch_size_;
  }

  std::optional<Batch> lease(WorkerId worker) override {
    return ledger_.lease(worker, step_size(), superstep_size(), roster_.ready_count() > 1);
  }

  void give_back(std::span<const Batch> batches) override {
    for (const Batch& batch : batches) ledger_.give_back(batch);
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

 private:
  std::uint64_t batch_size_;
  const Roster& roster_;
  const WorkerSlots& slots_;
  Ledger& ledger_;
};

// The samples of a superstep are leased together, to all workers, and are applied together.
class SharedSuperstep final : public Assignment {
 public:
  SharedSuperstep(std::uint64_t batch_size, std::uint32_t partitions, Ledger& ledger,
                  std::optional<Batch> superstep)
      : batch_size_(batch_size), partitions_(partitions), ledger_(ledger), superstep_(superstep) {}

  std::uint64_t step_size() const override { return superstep_size(); }
  std::uint64_t superstep_size() const override { return partitions_ * batch_size_; }

  std::optional<Batch> lease(WorkerId worker) override {
    if (!superstep_) superstep_ = ledger_.lease(worker, superstep_size(), superstep_size(), false);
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
    Settlement settlement;
    for (std::size_t i = 0; i < pushes.size(); ++i) {
      settlement.applied.push_back({pushes[i].id.worker, (batch.count + i) / pushes.size()});
    }
    return settlement;
  }

 private:
  std::uint64_t batch_size_;
  std::uint32_t partitions_;
  Ledger& ledger_;
  std::optional<Batch> superstep_;  // null: none is leased
};

}  // namespace

std::unique_ptr<Assignment> make_assignment(const CoordinatorOptions& options,
                                            const Strategy& strategy, const Roster& roster,
                                            const WorkerSlots& slots, Ledger& ledger,
                                            std::optional<Batch> superstep) {
  if (!strategy.code())
    return std::make_unique<DisjointBatches>(options.batch_size, roster, slots, ledger);
  return std::make_unique<SharedSuperstep>(options.batch_size, strategy.code()->partitions(),
                                           ledger, superstep);
}

}  // namespace paceline::core::ps
