#include "paceline/core/ps/coordinator/split_batches.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "paceline/algo/sync/shares.h"
#include "paceline/base/text.h"
#include "paceline/core/ps/coordinator/leased_samples.h"

namespace paceline::core::ps {
namespace {

constexpr std::uint64_t kTrialSteps = 3;  // A StepTimer needs so many.
constexpr double kTrialCost = 0.02;       // Trials take at most this share of the run's time.
constexpr double kWorthAChange = 1.03;    // New shares must be this much faster than the old ones.

class SplitBatches final : public Assignment {
 public:
  explicit SplitBatches(SplitParts parts)
      : options_(parts.options),
        out_(parts.out),
        strategy_(parts.strategy),
        roster_(parts.roster),
        ledger_(parts.ledger),
        stats_(parts.stats),
        // Workers that an earlier coordinator had released end their round as it was planned.
        is_planned_(ledger_.leased_count() > 0),
        began_(out_.now()) {
    if (!stats_.split) stats_.split.emplace();
    stats_.split->units = stats_.split->samples = options_.batch_size;
  }

  std::uint64_t step_size(WorkerId id) const override {
    return id.value < workers_.size() ? std::max<std::uint64_t>(workers_[id.value].part, 1) : 1;
  }
  std::uint64_t superstep_size() const override { return options_.batch_size; }
  bool replaces_lost_workers() const override { return false; }

  bool has_samples_for(WorkerId id) override {
    if (!may_lease(id)) return false;
    if (!std::exchange(is_planned_, true)) plan_round();
    return id.value < workers_.size() && workers_[id.value].steps > 0;
  }

  std::optional<Batch> lease(WorkerId id) override {
    if (!has_samples_for(id)) return std::nullopt;
    --workers_[id.value].steps;
    const auto take = [&](std::uint64_t count) {
      return ledger_.lease(id, count, strategy_.local_steps() * options_.batch_size,
                           roster_.ready_count() > 1);
    };
    // Samples came back in parts of other sizes. A part must be one range, so neighbours are
    // joined.
    Batch part = *take(step_size(id));
    while (part.count < step_size(id) && !part.failed) {
      const std::optional<Batch> more = take(step_size(id) - part.count);
      if (!more) break;
      if (more->begin != part.begin + part.count || more->failed) {
        ledger_.give_back(*more);
        break;
      }
      part.count += more->count;
    }
    return part;
  }

  // If nobody has samples any more, no update will end the round.
  void give_back(std::span<const Batch> batches) override {
    for (const Batch& batch : batches) ledger_.give_back(batch);
    if (ledger_.leased_count() == 0) is_planned_ = false;
  }

  void observe(WorkerId id, std::uint64_t samples, Duration took) override {
    if (id.value < workers_.size()) workers_[id.value].timer.observe(samples, to_seconds(took));
  }

  // Each worker has made its local steps at the full rate, so their mean is a whole update.
  Weights weigh(std::span<const PendingPush> pushes) const override {
    Weights weights{.share = 1};
    for (const PendingPush& push : pushes) {
      const bool is_change = strategy_.has_local_steps() && !push.trained.empty();
      const std::uint64_t weight = is_change ? push.batch : count_of(push.trained);
      weights.add(weight);
    }
    if (!strategy_.has_local_steps()) {
      weights.share = static_cast<double>(weights.total) / static_cast<double>(next_batch());
    }
    return weights;
  }

  Settlement settle(std::span<const PendingPush> pushes) override {
    const std::uint64_t before = ledger_.applied_count();
    const std::uint64_t whole = next_batch();
    Settlement settlement = settle_each(ledger_, pushes);
    const std::uint64_t trained = ledger_.applied_count() - before;
    stats_.split->is_exact &= before == stats_.version * options_.batch_size && trained == whole &&
                              !strategy_.has_local_steps() &&
                              options_.compression == Compression::Float32;
    compare_with_one_worker(trained);
    is_planned_ = false;
    return settlement;
  }

 private:
  struct Worker {
    sync::StepTimer timer;
    std::uint64_t part = 0;   // samples of each step of this round
    std::uint64_t steps = 0;  // So many parts of this round are not leased yet.
    std::optional<Time> sits_out_until;
  };

  bool may_lease(WorkerId id) const {
    return roster_.is_ready(id) && ledger_.has_free_for(id, roster_.ready_count() > 1);
  }

  // Returns the samples of the next step of one worker alone.
  std::uint64_t next_batch() const {
    return std::min(options_.batch_size, ledger_.free_count() + ledger_.leased_count());
  }

  std::uint64_t trial_part() const {
    return std::max<std::uint64_t>(options_.batch_size / (8 * roster_.ready_count()), 1);
  }

  // Some worker may lease samples.
  void plan_round() {
    workers_.resize(roster_.slots());
    const std::uint64_t batch = std::min(options_.batch_size, ledger_.free_count());
    std::vector<sync::Capability> measured(workers_.size(), {{0, 1}, 0});
    std::vector<std::size_t> unmeasured;
    std::vector<std::uint64_t> parts(workers_.size());  // of the last round
    for (std::uint32_t w = 0; w < workers_.size(); ++w) {
      Worker& worker = workers_[w];
      if (worker.sits_out_until && out_.now() >= *worker.sits_out_until) worker = {};
      if (!may_lease({w})) continue;
      parts[w] = worker.part;
      if (const auto time = worker.timer.model()) {
        measured[w] = {*time, batch};
      } else {
        unmeasured.push_back(w);
      }
    }
    // Each change of a part interrupts its measurement, so the old parts stay if they are as good.
    const auto is_on_trial = [&] {
      return std::ranges::any_of(unmeasured, [&](std::size_t w) { return parts[w] > 0; });
    };
    const bool fits = std::reduce(parts.begin(), parts.end()) == batch;
    if (!fits || !is_on_trial()) {
      const sync::Shares best = divide(batch, measured, unmeasured);
      const bool stays = fits && unmeasured.empty() &&
                         sync::step_seconds(parts, measured) <= kWorthAChange * best.seconds;
      if (!stays) parts = best.samples;
    }
    // A short round limits what a slow worker costs before it is known.
    const std::uint64_t most = is_on_trial() ? kTrialSteps : strategy_.local_steps();
    const std::uint64_t steps =
        std::min({strategy_.local_steps(), most, ledger_.free_count() / batch});
    for (std::size_t w = 0; w < workers_.size(); ++w) {
      workers_[w].part = parts[w];
      workers_[w].steps = parts[w] > 0 ? steps : 0;
    }
    if (batch == options_.batch_size || stats_.split->reason.empty()) announce(measured);
  }

  // Trials get half of the batch at most. If nobody is measured, the first worker gets the rest.
  sync::Shares divide(std::uint64_t batch, std::vector<sync::Capability> measured,
                      std::span<const std::size_t> unmeasured) const {
    if (std::ranges::none_of(measured, &sync::Capability::capacity)) {
      measured[unmeasured.front()].capacity = batch;
      unmeasured = unmeasured.subspan(1);
    }
    const std::uint64_t part = trial_part();
    unmeasured = unmeasured.first(std::min<std::size_t>(unmeasured.size(), batch / 2 / part));
    sync::Shares shares = *sync::divide({.samples = batch - unmeasured.size() * part}, measured);
    for (const std::size_t w : unmeasured) shares.samples[w] = part;
    return shares;
  }

  // Notes the shares, and plans the next trial of each worker that begins to sit out.
  void announce(std::span<const sync::Capability> measured) {
    const auto active = std::ranges::count_if(workers_, &Worker::part);
    const auto idle = static_cast<double>(roster_.ready_count() - active);
    for (std::size_t w = 0; w < workers_.size(); ++w) {
      Worker& worker = workers_[w];
      stats_.workers[w].share = worker.part;
      if (worker.part > 0) worker.sits_out_until.reset();
      if (worker.part > 0 || measured[w].capacity == 0 || worker.sits_out_until) continue;
      const double trial = kTrialSteps * measured[w].time.of(trial_part());
      worker.sits_out_until = out_.now() + from_seconds(std::min(idle * trial / kTrialCost, 1e6));
      out_.log(Level::Info, cat("worker ", w, " sits out, because it would delay the others"));
    }
    SplitStats& split = *stats_.split;
    if (active == 1) {
      split.mode = protocol::Mode::Alone;
      split.reason = roster_.ready_count() == 1
                         ? "The run has one worker."
                         : "One worker trains alone, because the others would delay it.";
    } else if (strategy_.has_local_steps()) {
      split.mode = protocol::Mode::Local;
      split.reason = cat(active, " workers split each batch and merge after ",
                         strategy_.local_steps(), " steps, as configured.");
    } else {
      split.mode = protocol::Mode::Exact;
      split.reason = cat(active, " workers split each batch and add their gradients.");
    }
  }

  void compare_with_one_worker(std::uint64_t trained) {
    uncompared_ += trained;
    std::optional<double> fastest;
    for (const Worker& worker : workers_) {
      const auto time = worker.timer.model();
      if (!time) continue;
      const double seconds = time->of(options_.batch_size);
      fastest = std::min(fastest.value_or(seconds), seconds);
    }
    if (!fastest || out_.now() == began_) return;
    alone_ += *fastest * static_cast<double>(std::exchange(uncompared_, 0)) /
              static_cast<double>(options_.batch_size);
    stats_.split->speedup = alone_ / to_seconds(out_.now() - began_);
  }

  const CoordinatorOptions& options_;
  Outbox& out_;
  const Strategy& strategy_;
  const Roster& roster_;
  Ledger& ledger_;
  RunStats& stats_;
  std::vector<Worker> workers_;
  bool is_planned_;  // False: the next question for samples begins a round.
  Time began_;
  double alone_ = 0;              // The fastest worker would have needed so many seconds since,
  std::uint64_t uncompared_ = 0;  // without these samples.
};

}  // namespace

std::unique_ptr<Assignment> make_split_batches(SplitParts parts) {
  return std::make_unique<SplitBatches>(parts);
}

}  // namespace paceline::core::ps
