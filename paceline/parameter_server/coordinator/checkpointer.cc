#include "paceline/parameter_server/coordinator/checkpointer.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/agreement.h"
#include "paceline/core/verdict.h"
#include "paceline/parameter_server/coordinator/reasons.h"

namespace paceline::parameter_server {
namespace {

constexpr int kMinIntervalOverWriteTime = 20;
// An estimate below this is less than the fixed cost of any write.
constexpr Duration kNegligibleWrite = std::chrono::milliseconds(100);

}  // namespace

Checkpointer::Checkpointer(const CoordinatorOptions& options, core::Outbox& out,
                           const Roster& roster, const Strategy& strategy, const DecisionLog& log,
                           ScriptStates& scripts, core::RunStats& stats)
    : options_(options),
      out_(out),
      roster_(roster),
      strategy_(strategy),
      log_(log),
      scripts_(scripts),
      stats_(stats) {}

void Checkpointer::start(std::uint64_t samples) {
  last_ = {out_.now(), samples};
  number_ = log_.last();  // Shards for an earlier coordinator have lower numbers.
}

// After a lost server, the workers have the weights, but only a checkpoint has the optimizer's
// state. So the first checkpoint follows the first update, and the next one comes when the training
// has doubled, until that takes longer than the usual interval. For a large model that would
// slow the start down, so an estimate of the cost holds back even the first one.
bool Checkpointer::is_due(std::uint64_t samples) const {
  if (!is_idle()) return false;
  const auto [every, every_samples] = options_.checkpoints;
  const std::uint64_t unsaved = samples - last_.samples;
  if (every_samples > 0 && unsaved >= every_samples) return true;
  const Duration waited = out_.now() - last_.at;
  if (every == Duration{} || waited < kMinIntervalOverWriteTime * last_.took) return false;
  if (waited >= every) return true;
  return unsaved > 0 && unsaved >= last_.samples &&
         waited >= kMinIntervalOverWriteTime * unmeasured_cost();
}

// Returns 0 once a checkpoint has shown the real cost.
Duration Checkpointer::unmeasured_cost() const {
  if (last_.took > Duration{}) return {};
  const Duration estimate = core::estimated_write_time(sizeof(float) * roster_.parameter_count());
  return estimate < kNegligibleWrite ? Duration{} : estimate;
}

bool Checkpointer::defer() {
  collection_.reset();
  is_deferred_ = scripts_.fetch();
  return is_deferred_;
}

bool Checkpointer::take_deferred() {
  return !scripts_.is_fetching() && std::exchange(is_deferred_, false);
}

void Checkpointer::begin(protocol::Decide& decide, Version version,
                         protocol::RunProgress progress) {
  stats_.checkpoints.problem.clear();
  collection_ = Collection{.number = ++number_, .decision = log_.last() + 1, .since = out_.now()};
  collection_->checkpoint = {.tensors = roster_.tensors(),
                             .inputs = roster_.inputs(),
                             .start = roster_.start(),
                             .optimizer_configs = roster_.optimizer_configs(),
                             .optimizer = roster_.script_state(),
                             .seed = options_.seed,
                             .dataset_size = roster_.dataset_size(),
                             .version = version,
                             .samples = progress.samples,
                             .samples_skipped = progress.samples_skipped,
                             .settled = std::move(progress.settled),
                             .policy = strategy_.policy().spec(),
                             .policy_state = progress.policy,
                             .facts = core::facts_of(roster_.profile(), roster_.untrained())};
  lacks_script_state_ = scripts_.is_outdated();
  for (std::uint32_t s = 0; s < options_.servers; ++s) {
    collection_->checkpoint.shards.push_back({.count = roster_.shard_size(s)});
  }
  decide.recipients.push_back({kCoordinator, 0, number_});
}

std::optional<core::Checkpoint> Checkpointer::take(std::uint32_t server,
                                                   const protocol::ShardState& state,
                                                   const Payload& payload) {
  if (!collection_ || state.number != collection_->number) return std::nullopt;
  core::Checkpoint& checkpoint = collection_->checkpoint;
  core::Checkpoint::Shard& shard = checkpoint.shards[server];
  if (state.version != checkpoint.version) return std::nullopt;
  const std::size_t vectors = core::Checkpoint::Shard{shard.count, payload}.vectors();
  const auto differs = [&](const auto& other) {
    return other.values && other.vectors() != vectors;
  };
  if (vectors == 0 || std::ranges::any_of(checkpoint.shards, differs)) return std::nullopt;
  shard.values = payload;
  checkpoint.scalars = state.scalars;
  if (missing_server()) return std::nullopt;
  last_.collecting = out_.now() - collection_->since;
  return std::exchange(collection_, std::nullopt)->checkpoint;
}

// A link keeps its order, so a shard that was sent arrives before the answer to a later ping.
bool Checkpointer::abandon_if_lost(std::uint32_t server) {
  if (!collection_ || collection_->checkpoint.shards[server].values) return false;
  if (log_.done(server) < collection_->decision) return false;
  collection_.reset();
  return true;
}

std::optional<std::uint32_t> Checkpointer::missing_server() const {
  for (std::uint32_t s = 0; collection_ && s < options_.servers; ++s) {
    if (!collection_->checkpoint.shards[s].values) return s;
  }
  return std::nullopt;
}

void Checkpointer::write(core::Save::When when, core::Checkpoint checkpoint) {
  last_ = {out_.now(), checkpoint.in_units(checkpoint.samples), last_.collecting, last_.took};
  newest_ = checkpoint.samples;
  ++writing_;
  add_reasons(checkpoint);
  core::Save save{when, std::move(checkpoint), /*needs_check=*/when == core::Save::When::Running};
  if (save.is_last()) final_ = save;
  out_.emit(std::move(save));
}

// A script's finding may arrive after the servers' report of its push. So this waits for the
// shards.
void Checkpointer::add_reasons(core::Checkpoint& checkpoint) const {
  core::RunStats stats = stats_;
  if (lacks_script_state_) core::add_reason(stats.pushes.unchecked, missing_script_state());
  core::record_reasons(stats, checkpoint);
}

// An audit may end while the last checkpoint is written, and no later one would have its result.
void Checkpointer::rewrite_if_reasons_changed() {
  if (!final_ || is_writing()) return;
  core::Save save = *std::exchange(final_, std::nullopt);
  const std::string written = save.checkpoint.start;
  add_reasons(save.checkpoint);
  if (save.checkpoint.start != written) write(save.when, std::move(save.checkpoint));
}

void Checkpointer::written(const core::Saved& saved, bool is_periodic) {
  if (writing_ > 0) --writing_;
  if (saved.problem.empty()) rewrite_if_reasons_changed();
  if (!is_periodic) return;
  stats_.checkpoints.problem = saved.problem;
  last_.took = last_.collecting + (out_.now() - last_.at);
  if (saved.problem.empty()) {
    ++stats_.checkpoints.written;
    if (!is_writing())
      stats_.checkpoints.newest = {newest_, newest_, stats_.checkpoints.newest.best_loss};
  } else {
    out_.log(core::Level::Warning,
             cat("training goes on without a new checkpoint: ", saved.problem),
             {core::Topic::Kind::Checkpoint});
  }
}

}  // namespace paceline::parameter_server
