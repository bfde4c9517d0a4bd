#include <algorithm>
#include <utility>

#include "paceline/algo/sync/limits.h"
#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/core/coordinator/coordinator.h"

// Checkpoints. One is the state after a numbered decision: each server sends its part as soon as it
// has carried that one out, while the others train on. A run that goes on from a checkpoint gives
// it back to its servers, however many there are now.
namespace paceline::core {
namespace {

// However large the model is, checkpoints take at most one part in so many of the time.
constexpr int kLeastShare = 20;
constexpr Duration kOptimizerPatience =
    std::chrono::seconds(10);  // for a worker that gives its own

}  // namespace

// ---- taking one ----

bool Coordinator::is_checkpoint_due() const {
  if (collected_ || writing_ > 0) return false;
  const bool is_time = options_.checkpoint_every > Duration{} &&
                       now_ - checkpointed_.at >=
                           std::max(options_.checkpoint_every, kLeastShare * checkpointed_.took);
  const std::uint64_t samples = options_.checkpoint_every_samples;
  return is_time || (samples > 0 && stats_.samples - checkpointed_.samples >= samples);
}

protocol::PolicyState Coordinator::policy_state() const {
  const sync::State state = resumed_.value_or(policy_->state());
  return {state.superstep, static_cast<std::uint64_t>(state.transfer.count()), staleness_.value(),
          behind_.value()};
}

// The state after all that `decide` does.
void Coordinator::begin_checkpoint(protocol::Decide& decide) {
  const std::uint64_t number = ++checkpoint_number_;
  stats_.checkpoint_problem.clear();
  collected_ = Collected{.number = number, .decision = log_.last() + 1, .since = now_};
  collected_->checkpoint = {.tensors = roster_.tensors(),
                            .inputs = roster_.inputs(),
                            .start = roster_.start(),
                            .rules = roster_.rules(),
                            .seed = options_.seed,
                            .dataset_size = roster_.dataset_size(),
                            .version = stats_.version,
                            .samples = stats_.samples,
                            .samples_skipped = stats_.samples_skipped,
                            .settled = ledger_.settled(),
                            .local_steps = local_steps_,
                            .policy = policy_->spec(),
                            .policy_state = policy_state()};
  for (std::uint32_t s = 0; s < options_.servers; ++s) {
    collected_->checkpoint.shards.push_back({.count = roster_.shard_size(s)});
  }
  decide.recipients.push_back({kCoordinator, 0, number});
  if (!has_local_steps()) return;
  // One worker's state stands for all. One of this host has a short way. The first script may have
  // ended, and with it the run: it makes no more steps between which it could answer.
  const bool is_script_over = options_.own_steps && state_ == State::Saving &&
                              (end_code_ == ExitCode::Ok || end_code_ == ExitCode::Failed);
  for (std::uint32_t w = is_script_over ? 1 : 0; w < workers_.size() && !collected_->keeper; ++w) {
    if (roster_.is_ready(WorkerId{w})) collected_->keeper = WorkerId{w};
  }
  if (!collected_->keeper) return;
  const WorkerId keeper = *collected_->keeper;
  send(worker_node(keeper), protocol::KeepOptimizer{roster_.incarnation(keeper), number});
}

void Coordinator::take(NodeId from, const protocol::Parameters& parameters,
                       const Payload& payload) {
  if (!is_server(from) || !collected_ || parameters.step != collected_->number) return;
  Checkpoint& checkpoint = collected_->checkpoint;
  Checkpoint::Shard& shard = checkpoint.shards[from.index];
  if (parameters.version != checkpoint.version) return;
  if (size_of(payload) < shard.count * sizeof(float)) return;
  shard.numbers = payload;
  checkpoint.scalars = parameters.scalars;
  save_if_collected();
}

void Coordinator::take(NodeId from, const protocol::OptimizerState& state, const Payload& payload) {
  if (!is_current(from, state.incarnation) || !collected_) return;
  if (state.number != collected_->number) return;
  optimizer_ = payload;
  options_.saved_optimizer = nullptr;
  collected_->keeper.reset();
  save_if_collected();
}

// A link keeps its order: what was sent before is here before the answer to a Ping.
void Coordinator::take(NodeId from, const protocol::Pong& pong) {
  if (!is_server(from)) return;
  const bool is_given = from.index < given_.size() && given_[from.index];
  if (is_given && *given_[from.index] < pong.number) given_[from.index].reset();
  if (!collected_ || collected_->checkpoint.shards[from.index].numbers) return;
  if (log_.done(from.index) < collected_->decision) return;
  collected_.reset();  // a part is lost, and the servers have moved on
  if (state_ != State::Saving) return;
  protocol::Decide decide;
  begin_checkpoint(decide);
  issue(std::move(decide));
}

void Coordinator::save_if_collected() {
  if (!collected_) return;
  const bool is_last = state_ == State::Saving;
  const auto missing =
      std::ranges::find(collected_->checkpoint.shards, nullptr, &Checkpoint::Shard::numbers);
  if (missing != collected_->checkpoint.shards.end()) {
    if (!is_last || now_ - ending_since_ <= options_.save_deadline) return;
    const auto server = static_cast<std::uint32_t>(missing - collected_->checkpoint.shards.begin());
    return end(
        end_code_ == ExitCode::Ok ? ExitCode::Failed : end_code_,
        cat(end_why_, "; the model is not saved: ", to_string(server_node(server)),
            " did not send its part within ", fixed(to_seconds(options_.save_deadline), 0), " s"));
  }
  const auto& keeper = collected_->keeper;
  if (keeper && roster_.is_in(*keeper) && now_ - collected_->since <= kOptimizerPatience) return;
  Checkpoint checkpoint = std::move(collected_->checkpoint);
  collected_.reset();
  checkpoint.optimizer = optimizer_;
  if (is_last) return save_the_model(std::move(checkpoint));
  checkpointed_ = {now_, checkpoint.samples, checkpointed_.took};
  ++writing_;
  out_.emplace_back(Save{Save::When::Running, std::move(checkpoint), stats_.policy});
}

void Coordinator::save_the_model(Checkpoint checkpoint) {
  Sha256 hash;
  for (const Checkpoint::Shard& shard : checkpoint.shards) {
    hash.update(std::as_bytes(shard.parameters()));
  }
  stats_.param_sha256 = hash.hex();
  stats_.saved = stats_.version;
  const bool is_complete = end_code_ == ExitCode::Ok;
  ++writing_;
  out_.emplace_back(Save{is_complete ? Save::When::Complete : Save::When::Stopped,
                         std::move(checkpoint), stats_.policy});
  state_ = State::Measuring;
  ending_since_ = now_;
  if (is_complete && !stops_later_) ask_for_the_last_evaluation();
}

void Coordinator::on(const Saved& saved) {
  if (writing_ > 0) --writing_;
  if (state_ == State::Measuring) return finish_if_measured();
  stats_.checkpoint_problem = saved.problem;
  checkpointed_.took = now_ - checkpointed_.at;
  if (saved.problem.empty()) {
    ++stats_.checkpoints;
  } else {
    log(Level::Warning, cat("training goes on without a new checkpoint: ", saved.problem));
  }
}

// Whoever waits asks again.
void Coordinator::on(const SaveNow&) {
  if (state_ != State::Training || collected_ || writing_ > 0) return;
  protocol::Decide decide;
  begin_checkpoint(decide);
  issue(std::move(decide));
}

// ---- going on from one ----

void Coordinator::go_on_from_checkpoint() {
  const auto checkpoint = std::exchange(options_.resume, nullptr);
  given_.clear();
  if (!checkpoint) return;
  go_on_from(checkpoint->standing(),
             checkpoint->policy.empty() || checkpoint->policy == policy_->spec());
  log(Level::Info, cat("it goes on after ", checkpoint->samples, unit()));
}

// with_policy: it is the same one as then.
void Coordinator::go_on_from(const protocol::RunProgress& standing, bool with_policy) {
  const std::vector<protocol::Range>& settled = standing.settled;
  const std::uint64_t end = settled.empty() ? 0 : settled.back().begin + settled.back().count;
  while (options_.samples == 0 && ledger_.samples() < end) extend_ledger();
  ledger_.go_on_from(settled, standing.samples_skipped);
  if (options_.samples == 0 && ledger_.is_done()) extend_ledger();
  if (!with_policy) return;
  const protocol::PolicyState& state = standing.policy;
  const auto longest = static_cast<std::uint64_t>(sync::kMaxInterval.count());
  resumed_ = {state.superstep, Duration{std::min(state.transfer_nanoseconds, longest)}};
  staleness_ = {state.staleness, stats_.version};
  behind_ = {state.behind, stats_.version};
}

// Once on each link, and again if it was lost.
void Coordinator::give_back(std::uint32_t server, const protocol::Configure& configure) {
  given_.resize(options_.servers);
  if (given_[server]) return;
  given_[server] = ping_number_;
  const Checkpoint& checkpoint = *options_.resume;
  const Payload part =
      part_of(checkpoint, roster_.tensors(), configure.begin, configure.count, configure.rules);
  const bool has_state = size_of(part) > configure.count * sizeof(float);
  const bool had_state = !checkpoint.rules.empty();
  if (had_state && !has_state && configure.rules != checkpoint.rules && server == 0) {
    log(Level::Warning, "the optimizer is another one than in the checkpoint, and starts afresh");
  }
  send(server_node(server),
       protocol::Initialise{checkpoint.version,
                            has_state ? checkpoint.scalars : std::vector<float>(),
                            checkpoint.standing()},
       part);
}

}  // namespace paceline::core
