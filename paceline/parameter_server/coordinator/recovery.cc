#include "paceline/parameter_server/coordinator/recovery.h"

#include <algorithm>
#include <deque>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/failures.h"

namespace paceline::parameter_server {
namespace {

constexpr std::size_t kMaxOpenDecisions = 1U << 17U;  // A server lags one or two for each worker.

bool has_parameters(const protocol::Register& server) {
  return server.has_parameters || server.decided > 0 || server.version > 0;
}

const protocol::Grant* last_grant(const protocol::Register& server, WorkerId worker,
                                  Incarnation incarnation) {
  const auto found = std::ranges::find_if(server.grants, [&](const protocol::Grant& grant) {
    return grant.recipient.node == worker_node(worker) &&
           grant.recipient.incarnation == incarnation;
  });
  return found == server.grants.end() || found->is_over ? nullptr : &*found;
}

}  // namespace

Recovery::Recovery(SharedParts& run)
    : options_(run.options),
      out_(run.out),
      roster_(run.roster),
      strategy_(run.strategy),
      log_(run.log),
      metrics_(run.metrics),
      state_{.ledger = Ledger(options_.samples),
             .pushes = PushTracker(core::first_incarnation(options_.history.term))},
      servers_(options_.servers) {
  if (options_.history.term == 0) return;
  const std::optional<core::RunStats>& before = options_.history.before;
  for (const WorkerId worker : roster_.machines().present_workers()) {
    const bool is_known = before && worker.value < before->workers.size();
    if (is_known && before->workers[worker.value].state == core::WorkerStats::State::Out) continue;
    awaited_.insert(worker);
  }
}

// ---- what the servers know ----

void Recovery::take(std::uint32_t server, const protocol::Register& message) {
  servers_[server] = message;
  const bool is_coded = strategy_.group() && !message.coding.spec.empty();
  if (is_coded && message.coding != strategy_.group()->coding()) recode();
}

bool Recovery::knows_a_code() const {
  return std::ranges::any_of(servers_,
                             [](const auto& server) { return !server.coding.spec.empty(); });
}

// The caller has disowned the adopted workers, so the superstep under the old code is free again.
void Recovery::recode() {
  recodes_ = true;
  if (state_.superstep && state_.workers.empty()) {
    state_.ledger.give_back(*std::exchange(state_.superstep, std::nullopt));
  }
}

void Recovery::take(const protocol::Decide& decide) {
  decisions_[decide.number] = decide;
  if (decisions_.size() > kMaxOpenDecisions) decisions_.erase(decisions_.begin());
}

// All models begin alike, so a worker may complete the first parameters of a new run.
bool Recovery::have_servers_trained() const {
  return std::ranges::any_of(
      servers_, [](const auto& server) { return server.decided > 0 || server.version > 0; });
}

bool Recovery::do_servers_disagree() const {
  if (!have_servers_trained()) {
    return options_.history.resume && std::ranges::any_of(servers_, has_parameters);
  }
  const protocol::Register& furthest = furthest_server();
  const auto last = decisions_.find(furthest.decided);
  const std::uint64_t done = last == decisions_.end() ? 0 : last->second.done;
  return std::ranges::any_of(servers_, [&](const protocol::Register& server) {
    if (!has_parameters(server) || server.decided < done) return true;
    Version version = server.version;
    for (std::uint64_t number = server.decided; number < furthest.decided; ++number) {
      const auto found = decisions_.find(number + 1);
      if (found == decisions_.end()) return false;  // It is on its way.
      version += found->second.updates.size();
    }
    return version != furthest.version;
  });
}

void Recovery::take(std::uint32_t server, const protocol::Held& held) {
  if (options_.history.term == 0) return;
  state_.pushes.orphans().note(held.push);
  state_.pushes.defer(server, held);
}

const protocol::Register& Recovery::furthest_server() const {
  return *std::ranges::max_element(servers_, {}, &protocol::Register::decided);
}

// All servers must have registered, and a worker must have said how long an epoch is.
void Recovery::read_servers() {
  if (std::exchange(has_read_servers_, true)) return;
  restore(furthest_server().version, furthest_server().progress, true);
}

// with_policy: the run has the same policy as it had then.
void Recovery::restore(Version version, const protocol::RunProgress& progress, bool with_policy) {
  state_.version = version;
  state_.ledger.restore(progress, options_.samples == 0 ? roster_.epochs() : Epochs{},
                        roster_.split().positions);
  metrics_.set_progress(version, state_.ledger);
  if (with_policy) state_.policy = progress.policy;
}

// ---- what the workers know ----

void Recovery::defer(WorkerId worker, const protocol::Join& join) {
  protocol::Join& deferred = deferred_[worker];
  if (join.process_id != deferred.process_id || join.attempt > deferred.attempt) deferred = join;
}

// False: another adopted worker has some of these samples, or they are settled.
bool Recovery::lease_again(const std::vector<protocol::Range>& samples) {
  const Batch batch{samples.front().begin, samples.front().count};
  if (strategy_.code() && samples.size() > 1) return false;
  if (state_.superstep) return batch == *state_.superstep;
  if (!state_.ledger.lease_these(samples)) return false;
  if (strategy_.code()) state_.superstep = batch;
  return true;
}

bool Recovery::adopt(WorkerId id, const protocol::InFlight& in_flight) {
  const auto& [incarnation, step, samples] = in_flight;
  if (options_.history.term == 0 || samples.ranges.empty() || tried_.contains(id)) return false;
  if (recodes_) return false;  // A new code gives out all samples again.
  const protocol::Grant* const grant = last_grant(furthest_server(), id, incarnation);
  if (grant == nullptr || grant->is_decided || grant->recipient.step != step) return false;
  read_servers();
  const bool is_late = grant->version < state_.version && strategy_.policy().drops_late_pushes();
  if (is_late || grant->version > state_.version) return false;
  if (!lease_again(samples.ranges)) return false;

  const PushId push{id, incarnation, step};
  tried_.insert(id);
  awaited_.erase(id);
  roster_.adopt(id, incarnation);
  state_.pushes.orphans().adopt(push);
  state_.workers[id] = {.incarnation = incarnation,
                        .step = step,
                        .next_step = step,
                        .samples = LeasedSamples(samples),
                        .is_in_flight = true};
  state_.pushes.expect({.id = push,
                        .version = grant->version,
                        .samples_applied = state_.ledger.applied_count(),
                        .is_held = std::vector<bool>(options_.servers)});
  return true;
}

WorkerLease* Recovery::adopted(WorkerId worker) {
  const auto found = state_.workers.find(worker);
  return found == state_.workers.end() ? nullptr : &found->second;
}

void Recovery::disown(WorkerId id) {
  const auto worker = state_.workers.extract(id);
  if (!worker) return;
  for (const Batch& batch : worker.mapped().samples.batches()) {
    if (!state_.superstep) state_.ledger.give_back(batch);
  }
  state_.pushes.remove(worker.mapped().push(id));
  state_.pushes.orphans().disown(id);
}

// ---- the result ----

// The first new decision drops the orphans. It also tells the servers that they are led again.
bool Recovery::complete_decisions() {
  std::vector<std::uint64_t> done;
  for (const protocol::Register& server : servers_) done.push_back(server.decided);
  const std::uint64_t last = furthest_server().decided;
  std::deque<protocol::Decide> missing;
  for (std::uint64_t number = std::ranges::min(done) + 1; number <= last; ++number) {
    const auto found = decisions_.find(number);
    if (found == decisions_.end()) return false;
    missing.push_back(found->second);
  }
  // A server may have reported these pushes before it learned of their decision.
  std::set<PushId> decided;
  for (const auto& [number, decide] : decisions_) {
    decided.insert(decide.drop.begin(), decide.drop.end());
    for (const protocol::Update& update : decide.updates) {
      decided.insert(update.pushes.begin(), update.pushes.end());
    }
  }
  log_.take_over(last, done, std::move(missing));
  for (std::uint32_t s = 0; s < options_.servers; ++s) log_.send_missing(s);
  read_servers();
  out_.log(core::Level::Info,
           cat("took the run over after ", state_.ledger.applied_units(), " ", options_.unit()));
  publish_first(state_.pushes.orphans().name_all(decided));
  return true;
}

void Recovery::publish_first(std::vector<PushId> drop) {
  protocol::Decide decide{.drop = std::move(drop), .progress = state_.progress()};
  if (recodes_) decide.recode = strategy_.group()->coding();
  log_.publish(std::move(decide));
}

// Now it is known who takes part. The samples of the adopted workers begin a superstep of that
// size.
void Recovery::plan_superstep() {
  if (state_.ledger.leased_count() == 0) return;
  const std::uint64_t left = state_.ledger.free_count() + state_.ledger.leased_count();
  const Batch superstep =
      state_.ledger.plan_with_the_leased(strategy_.planned_size(roster_.superstep_size(), left));
  const auto put_in = [&](Batch& batch) {
    batch.planned = superstep.planned;
    batch.superstep = superstep.superstep;
  };
  if (state_.superstep) put_in(*state_.superstep);
  for (auto& [id, worker] : state_.workers) {
    std::ranges::for_each(worker.samples.batches(), put_in);
    PendingPush* const push = state_.pushes.find(worker.push(id));
    if (push != nullptr) put_in(push->first);
  }
}

void Recovery::count_lost_samples(bool are_servers_new) {
  const core::RunHistory& history = options_.history;
  const core::SampleCounts before = history.before ? history.before->samples : core::SampleCounts{};
  const auto lost = [](std::uint64_t then, std::uint64_t now) {
    return then - std::min(then, now);
  };
  core::TrainedAgain& again = metrics_.stats().samples.again;
  const std::uint64_t reached = history.reached > 0 ? history.reached : before.applied;
  const std::uint64_t applied = state_.ledger.applied_units();
  const std::uint64_t dropped = lost(reached, applied);
  (are_servers_new ? again.server : again.coordinator) +=
      lost(before.leased, state_.ledger.in_units(state_.ledger.leased_count())) + dropped;
  // Servers also become new before the first step, when they move to the first machines.
  if (!are_servers_new || reached == 0) return;
  const std::string unit = cat(" ", options_.unit());
  out_.log(core::Level::Warning,
           dropped == 0 ? cat("the run goes on after ", applied, unit, ", with new servers")
                        : core::going_back(cat(applied, unit), cat("at least ", dropped, unit),
                                           "a server is lost, and no newer model is left"));
}

void Recovery::report_lost_optimizer_state(const core::Checkpoint& model) {
  const auto has_state = [](const auto& config) {
    return config.name != "sgd" || config.momentum > 0;
  };
  if (model.optimizer_lag == 0 || std::ranges::none_of(roster_.optimizer_configs(), has_state))
    return;
  const std::uint64_t kept = model.saved_progress().optimizer;
  const std::string text =
      kept == 0 ? "a lost server had the only optimizer state, so the optimizer starts with an "
                  "empty state"
                : cat("a lost server had the newest optimizer state. The run takes that state from "
                      "its checkpoint after ",
                      model.in_units(kept), " ", options_.unit(), ", and keeps the weights after ",
                      model.in_units(model.samples));
  out_.log(core::Level::Warning, text);
  metrics_.stats().model.optimizer_problem = text;
  core::add_reason(metrics_.stats().pushes.differences, {"optimizer_state", text});
}

std::optional<RunState> Recovery::finish() {
  const protocol::Register& furthest = furthest_server();
  const core::Checkpoint* const checkpoint = options_.history.resume.get();
  const bool are_servers_new = furthest.decided == 0 && (checkpoint || furthest.version == 0);
  if (are_servers_new && has_read_servers_) return std::nullopt;  // They have lost what they said.
  if (!are_servers_new) {
    if (do_servers_disagree() || !complete_decisions()) return std::nullopt;
  } else {
    state_.pushes.orphans().forget_known();  // Training drops each when it is reported.
    if (checkpoint) {
      const std::string& policy = checkpoint->policy;
      restore(checkpoint->version, checkpoint->progress(),
              policy.empty() || policy == strategy_.policy().spec());
      if (state_.policy) state_.policy->guard = {};  // New servers have no calm weights.
      out_.log(core::Level::Info,
               cat("it goes on after ", state_.ledger.applied_units(), " ", options_.unit()));
    } else {
      restore(0, {}, false);
    }
    if (recodes_) publish_first({});
  }
  // An earlier coordinator may have given new servers their model, and died before it trained.
  count_lost_samples(furthest.decided == 0);
  if (are_servers_new && checkpoint) report_lost_optimizer_state(*checkpoint);
  plan_superstep();
  return std::move(state_);
}

}  // namespace paceline::parameter_server
