#include "paceline/cluster/planner.h"

#include <algorithm>
#include <chrono>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/device_failures.h"
#include "paceline/cluster/eviction.h"
#include "paceline/cluster/hosts.h"
#include "paceline/cluster/main_worker.h"
#include "paceline/cluster/placement.h"
#include "paceline/cluster/workers.h"

namespace paceline::cluster {
namespace {

constexpr Duration kAfterSaving = std::chrono::seconds(10);  // A stop may outlast save_timeout.

// The first reason to stop stays, unless somebody asks a run to stop that was ending by itself.
void request_stop(ClusterMap& map, const RunEnd& end) {
  const bool is_urgent = is_stop_request(end.exit_code);
  if (!map.stopping || (is_urgent && !is_stop_request(map.stopping->exit_code))) map.stopping = end;
}

core::Failure failure_from(const Loss& loss, Time now) {
  const Death& death = loss.death;
  return {.node = loss.node,
          .cause = death.signal != 0      ? core::FailureCause::Signal
                   : death.exit_code != 0 ? core::FailureCause::Exit
                                          : core::FailureCause::Silence,
          .signal = static_cast<int>(death.signal),
          .exit_code = static_cast<int>(death.exit_code),
          .text = death.cause,
          .at = now};
}

}  // namespace

Planner::Planner(Parts parts, bool begins_the_run)
    : parts_(parts),
      reports_(parts.turn),
      shards_(parts, reports_),
      coordinator_(parts, reports_),
      restarts_(parts.options.restarts),
      begins_the_run_(begins_the_run) {}

void Planner::take(const CheckpointFetched& fetched) {
  checkpoints_.take(fetched);
  best_model_.take(fetched);
}

void Planner::match(const ClusterMap& map, Time lease, bool is_current) {
  const bool is_between_coordinators =
      map.leader == parts_.self && parts_.children.is_free(kCoordinator);
  if (is_between_coordinators && best_model_.advance(map)) return checkpoints_.abandon_fetch();
  if (coordinator_.match(map, lease, is_current)) reports_.repeat_deaths();
  if (!is_current || parts_.children.living(kCoordinator) == nullptr) return;
  for (auto& [node, died] : reports_.take_deaths()) {
    parts_.children.tell(kCoordinator, std::move(died));
  }
}

void Planner::plan(ClusterMap& map) {
  if (termination_) return;
  learn(map);
  plan_stop(map);
  judge_hosts(map, reports_, parts_.options);
  finish_removals(map);
  if (parts_.options.is_script && !map.stopping) map.stopping = choose_main_worker(map, reports_);
  if (map.engine == core::Engine::ParameterServer) plan_shards(map);
  if (map.engine == core::Engine::Lockstep) map.shards = place_aggregators(map);
  if (checkpoints_.advance(map, stats())) next_coordinator(map, true, parts_.turn.now);
  early_checkpoints_.advance(map, stats());
  watch_coordinator(map);
}

// The election has taken so long that the run need not wait for the former leader any longer.
void Planner::take_over(ClusterMap& map, Duration former_silence) {
  if (std::exchange(has_taken_over_, true)) return;
  if (begins_the_run_) return coordinator_.replace(map, parts_.turn.now);
  Host* const former = map.find(std::exchange(map.leader, parts_.self));
  if (former != nullptr && former->id != parts_.self && former->presence != Presence::Expelled &&
      former_silence >= parts_.options.election_timeout) {
    former->presence = Presence::Lost;
    reports_.forget(former->id);
  }
  next_coordinator(map, false, parts_.turn.now);
  if (parts_.options.is_resumed && map.stage == Stage::New && parts_.self != kFirstHost) {
    termination_ = failure_termination(
        map, {Code::Unavailable, "the first machine was lost before it had shared its checkpoint",
              "resume the run on that machine again"});
  }
}

const core::RunStats* Planner::stats() const {
  const Child* const child = parts_.children.find(kCoordinator);
  return child != nullptr ? child->stats.get() : nullptr;
}

// Puts into the map what the coordinator has found out.
void Planner::learn(ClusterMap& map) const {
  const Child* const child = parts_.children.find(kCoordinator);
  if (child == nullptr || !child->stats) return;
  if (child->stats->training) map.stage = Stage::Training;
  if (child->stats->training) map.reached = 0;
  map.has_partitions |= !child->stats->partitions.empty();
  if (const std::uint64_t count = child->stats->model.parameter_count) map.parameter_count = count;
  if (const std::uint64_t count = child->stats->model.max_shards) map.max_shards = count;
}

void Planner::plan_stop(ClusterMap& map) {
  if (const auto end = parts_.options.is_script ? find_script_end(map, reports_) : std::nullopt)
    request_stop(map, *end);
  if (const auto end = find_script_fault(map, reports_)) request_stop(map, *end);
  if (const auto end = find_stop_signal(map, reports_, parts_.options)) request_stop(map, *end);
  if (!map.is_cut_short()) return;
  stopping_since_ = stopping_since_.value_or(parts_.turn.now);
  if (parts_.turn.has_come(*stopping_since_ + parts_.options.save_timeout + kAfterSaving)) {
    termination_ = forced_termination(map, *map.stopping);
  }
}

// A host first learns that it is expelled. Then it leaves the map, and only that map has the new
// token.
void Planner::finish_removals(ClusterMap& map) {
  const auto is_needed = [&](const Host& host) {
    return is_expelled(host) && (host.votes || host.id == parts_.self);
  };
  if (std::ranges::none_of(map.hosts, is_expelled) || std::ranges::any_of(map.hosts, is_needed))
    return expels_at_.reset();
  expels_at_ = expels_at_.value_or(parts_.turn.now + parts_.options.election_timeout / 2);
  if (!parts_.turn.has_come(*expels_at_)) return;
  expels_at_.reset();
  std::erase_if(map.hosts, is_expelled);
  change_token(map, parts_.options);
}

// Replaces the join token when its lifetime is over. Admitted hosts stay, because they authenticate
// with their keys. The hosts share no clock, so a new leader restarts the lifetime. The new token
// keeps the first letters of the old one, so that `--on` can tell an expiry from a removal.
void Planner::expire_token(ClusterMap& map) {
  constexpr std::size_t kKeptLetters = 8;
  const Duration lifetime = parts_.options.token_lifetime;
  if (lifetime == Duration{} || std::ranges::any_of(map.hosts, is_expelled)) return;
  Turn& turn = parts_.turn;
  if (std::exchange(token_, map.token) != map.token) token_expires_at_ = turn.real_time + lifetime;
  if (!turn.has_come(turn.now + (token_expires_at_ - turn.real_time))) return;
  change_token(map, parts_.options);
  map.token.insert(0, token_, 0, kKeptLetters);
}

void Planner::plan_shards(ClusterMap& map) {
  if (lost_server_) return;
  const std::optional<Loss> loss = shards_.find_loss(map, stats());
  // An expelled leader leaves new servers to its successor. If no other host suits, it would place
  // them on itself, and lose them again without end.
  if (loss && !map.host_of(kCoordinator)) return;
  if (loss && !recover(map, *loss, true)) {
    lost_server_ = loss;
    parts_.children.tell(kCoordinator, process_died(loss->node, loss->death, false));
    if (map.stopping) return;
    parts_.turn.notify(cat(to_string(loss->node), " is lost: ", loss->death.cause),
                       core::topic_of(core::Topic::Kind::Lost, loss->node));
  }
  if (loss || map.stopping) return;
  if (stats() != nullptr && stats()->phase > core::Phase::Training) return;
  link_advice_.advance(map, stats());
  plan_move(map);
}

// Moves the servers to other hosts. The coordinator writes a checkpoint for them, and ends.
void Planner::plan_move(ClusterMap& map) {
  Turn& turn = parts_.turn;
  if (!shards_.wants_new_generation(map) || !turn.has_come(asks_to_move_)) return;
  if (map.stage == Stage::New) return follow_plan(map, true);
  if (stats() == nullptr || !stats()->training) return;
  // New servers need a worker, and the last one may be finishing its script. A checkpoint protects
  // the model meanwhile.
  if (parts_.options.is_script && is_main_script_leaving(map, reports_)) {
    if (std::exchange(saved_for_, map.main_worker) != map.main_worker)
      parts_.children.tell(kCoordinator, core::SaveNow{});
    return;
  }
  // A coordinator ignores the request while it cannot make a checkpoint.
  parts_.children.tell(kCoordinator, core::StopRequested{.exit_code = ExitCode::Ok, .stays = true});
  asks_to_move_ = turn.now + parts_.options.election_timeout;
  turn.has_come(asks_to_move_);
}

// A move that has failed costs a new coordinator, so the next attempt waits.
void Planner::follow_plan(ClusterMap& map, bool needs_generation) {
  asks_to_move_ = parts_.turn.now + (needs_generation ? Duration{} : 2 * parts_.options.lost_after);
  next_coordinator(map, needs_generation, parts_.turn.now);
  if (!needs_generation) return;
  std::vector<std::string> names;
  for (const HostId id : std::set(map.shards.begin(), map.shards.end()))
    names.push_back(name_of(map, id));
  const char* const remark = map.shards.size() < wanted_shards(parts_.options)
                                 ? ", because the model cannot be cut into more shards"
                                 : "";
  parts_.turn.notify(
      cat("the run now has ", counted(map.shards.size(), "server"), " on ", join(names), remark));
}

void Planner::watch_coordinator(ClusterMap& map) {
  const Options& options = parts_.options;
  const Child* const child = parts_.children.find(kCoordinator);
  if (child == nullptr || termination_) return;
  if (!child->ended) {
    if (child->listens || !parts_.turn.has_come(child->since + options.start_timeout)) return;
    const std::string what =
        cat("the coordinator did not start within ", to_seconds(options.start_timeout), " s");
    termination_ = failure_termination(map, {Code::DeadlineExceeded, what}, kCoordinator);
    return;
  }
  const core::Successor successor = child->stop ? child->stop->successor : core::Successor::None;
  const bool needs_generation = successor == core::Successor::Generation;
  if (successor != core::Successor::None && child->stop->exit_code == ExitCode::Ok &&
      !lost_server_) {
    return follow_plan(map, needs_generation);
  }
  const Loss loss{.node = kCoordinator,
                  .death = death_of(*child->ended),
                  .has_given_up = child->stop && successor == core::Successor::None};
  if (!child->has_ended_well() && !lost_server_ && recover(map, loss, needs_generation)) return;
  const bool awaits_script = options.is_script && !map.stopping && child->has_ended_well() &&
                             is_main_script_leaving(map, reports_);
  if (awaits_script) return;
  // A coordinator whose workers are all gone ends well if it has the result of the training.
  const bool misses_script =
      options.is_script && !map.stopping && is_main_worker_lost(map, reports_);
  termination_ = termination_after(map, misses_script ? end_without_main_script() : map.stopping,
                                   *child, lost_server_, options);
}

// If the coordinator is lost, a new one reads the run's state from the servers or the workers. If a
// shard is lost, all servers start again from the newest model. Returns false if neither helps.
bool Planner::recover(ClusterMap& map, const Loss& loss, bool needs_generation) {
  const Child* const child = parts_.children.find(kCoordinator);
  // The coordinator has the whole last model, and it may be written already.
  const bool has_model = loss.node != kCoordinator && stats() != nullptr && stats()->model.saved;
  if (has_model || (child != nullptr && child->saved)) return false;
  std::optional<Time> due = parts_.turn.now;
  if (loss.is_local) {
    // A coordinator that asks for a new generation has not crashed. The fault may be anywhere.
    const bool has_asked = loss.node == kCoordinator && needs_generation;
    if (loss.has_given_up || (map.stage == Stage::New && !has_asked)) return false;
    due = restarts_.after_death(*due, has_asked ? kSigKill : static_cast<int>(loss.death.signal));
    if (!due) return false;
  }
  coordinator_.add_loss(failure_from(loss, parts_.turn.real_time));
  // This host's checkpoint may be damaged. Its entry must not hide a good copy on another host.
  if (needs_generation && map.engine == core::Engine::ParameterServer &&
      map.stage == Stage::Training)
    map.find(parts_.self)->offer.checkpoint.forget_checkpoints();
  const std::uint64_t generation = map.generation;
  next_coordinator(map, needs_generation, *due);
  parts_.turn.notify(cat(to_string(loss.node), " is lost: ", loss.death.cause,
                         map.generation != generation ? "; the run goes on from the newest model"
                                                      : "; another one takes over"),
                     core::topic_of(core::Topic::Kind::Lost, loss.node));
  return true;
}

void Planner::next_coordinator(ClusterMap& map, bool needs_generation, Time not_before) {
  needs_generation |= map.stage == Stage::New && parts_.options.is_resumed;
  needs_generation |= map.stage == Stage::Restoring;  // So a restore always finds empty servers.
  for (std::uint32_t index = 0; index < map.shards.size(); ++index) {
    const ServerReport* const server = reports_.of_server(map, index);
    needs_generation |= server != nullptr && server->death;
  }
  if (needs_generation && map.engine == core::Engine::ParameterServer)
    shards_.begin_generation(map);
  ++map.coordinator;
  coordinator_.replace(map, not_before);
}

}  // namespace paceline::cluster
