#include "tests/sim/parameter_server/audit.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/registry.h"
#include "paceline/protocol/codec.h"
#include "tests/fixtures/parameter_server/decision_line.h"

namespace paceline::sim {
namespace {

// Time within which every process makes progress once the faults are over. It covers a link that
// breaks, a give-up, a silence and a repeated message.
constexpr Duration kCalm = std::chrono::seconds(90);
constexpr double kGarbage = 1e7;  // A bad worker's push with a larger norm is corrupt.

std::shared_ptr<const CheckedCode> code_of(const protocol::Coding& coding) {
  return coding.spec.empty() ? nullptr : std::make_shared<const CheckedCode>(coding);
}

// On several hosts, the code is chosen only when the workers are there. A Welcome then names it.
protocol::Coding first_coding(const TestScenario& scenario) {
  const parameter_server::CoordinatorOptions& run = scenario.run;
  const bool is_chosen_later = !run.code.empty() && !scenario.hosts.empty();
  return {is_chosen_later ? "uncoded" : run.code, run.workers, run.seed};
}

const parameter_server::Server& server_of(const TestProcess& process) {
  return *std::get<std::unique_ptr<parameter_server::Server>>(process.role);
}

}  // namespace

CheckedCode::CheckedCode(const protocol::Coding& coding)
    : ranks(coding.ranks), has_plain_pushes(coding.has_plain_pushes) {
  auto code = coding.partitions.empty()
                  ? coding::make_run_code(coding.spec, coding.workers, coding.seed)
                  : coding::make_run_code(coding.spec, coding.partitions);
  PACELINE_CHECK(code.has_value(), "a run names a code that can be made");
  linear = std::move(code->linear);
}

std::vector<std::uint32_t> CheckedCode::slots_of(const std::vector<PushId>& pushes) const {
  std::vector<std::uint32_t> slots;
  for (const PushId& push : pushes) {
    const auto slot = std::ranges::find(ranks, push.worker) - ranks.begin();
    slots.push_back(ranks.empty() ? push.worker.value : static_cast<std::uint32_t>(slot));
  }
  return slots;
}

Audit::Audit(const TestScenario& scenario, core::GradientSource& source, const World& world,
             std::deque<TestProcess>& processes, const Topology& topology, const HostChecker& hosts)
    : scenario_(scenario),
      world_(world),
      processes_(processes),
      topology_(topology),
      hosts_(hosts),
      coding_(first_coding(scenario)),
      updates_(scenario, source, code_of(coding_)) {}

void Audit::expect_policy(const std::string& spec) { sync_.emplace(spec, code_of(coding_)); }

// ---- changes of the coordinator and the servers ----

std::string Audit::see_coordinator(bool has_new_servers, Fallback fallback) {
  if (hosts_.is_forked()) return {};
  updates_.taken_over();
  newest_decision_ = 0;
  has_policy_begun_ = false;
  fallback_ = fallback;
  if (!has_new_servers) return {};
  const core::Checkpoint* const model = fallback.model.get();
  const Version kept = model != nullptr ? model->version : 0;
  const Version acknowledged = updates_.version_after(std::exchange(acknowledged_, 0));
  const std::optional<Site> keeper = std::exchange(keeper_, std::nullopt);
  if (keeper && hosts_.is_healthy(*keeper) && kept < acknowledged) {
    return cat("invariant 3: the run goes back from version ", acknowledged, " to ", kept,
               ", although all servers are healthy");
  }
  return updates_.rolled_back(model, fallback.whole.get());
}

// The former coordinator may have ended before it gave the new servers a model.
std::string Audit::follow_fallback(const protocol::Message& message) {
  const auto* decide = std::get_if<protocol::Decide>(&message);
  if (!fallback_ || (decide == nullptr && !std::holds_alternative<protocol::Initialise>(message)))
    return {};
  const Fallback fallback = *std::exchange(fallback_, std::nullopt);
  const auto has_trained = [&](const TestProcess& process) {
    return process.is_alive && process.node.role == Role::Server && is_current(process) &&
           server_of(process).version() > 0;
  };
  if (decide != nullptr && (decide->number > 1 || std::ranges::any_of(processes_, has_trained)))
    return {};
  return updates_.rolled_back(fallback.model.get(), fallback.whole.get());
}

void Audit::see_generation(const cluster::ClusterMap& before, Site leader) {
  if (before.generation != scenario_.run.history.generation) return;
  // Such servers have only what the workers and the disks gave them. The RestoreChecker sees to it.
  if (before.stage == cluster::Stage::Restoring) return;
  keeper_ = leader;
  for (std::uint32_t shard = 0; shard < before.shards.size(); ++shard) {
    if (!is_server_healthy(before, shard)) keeper_.reset();
  }
}

bool Audit::is_server_healthy(const cluster::ClusterMap& map, std::uint32_t shard) const {
  const auto is_healthy = [&](Pid pid) {
    const TestProcess& process = processes_[pid];
    const auto touches = [&](const Cut& cut) {
      return cut.from == process.node || cut.to == process.node;
    };
    return process.generation == map.generation && hosts_.is_healthy(topology_.site_of(pid)) &&
           process.paused_until <= process.progressed &&
           std::ranges::none_of(scenario_.cuts, touches) &&
           server_of(process).decided() >= acknowledged_ &&
           server_of(process).version() >= updates_.version_after(acknowledged_);
  };
  return std::ranges::any_of(topology_.processes_at(server_node(shard)), is_healthy);
}

// A server that the run has replaced lives on until its host learns of that.
bool Audit::is_current(const TestProcess& server) const {
  return server.generation == scenario_.run.history.generation;
}

std::string Audit::see_step(Pid pid) {
  const TestProcess& process = processes_[pid];
  if (hosts_.is_forked() || !is_current(process)) return {};
  return updates_.stepped(server_of(process), process.node.index);
}

// ---- inputs and outputs ----

void Audit::see_input(Pid pid, const core::Input& input) {
  TestProcess& process = processes_[pid];
  fold(static_cast<std::uint64_t>(world_.now().count()));
  fold(pid * std::uint64_t{64} + input.index());
  if (const auto* received = std::get_if<core::Received>(&input)) {
    fold(protocol::encode(received->message));
    if (const auto* push = std::get_if<protocol::Push>(&received->message)) {
      if (process.node.role == Role::Server && !hosts_.is_forked())
        updates_.arrived(process.node.index, push->push);
    }
    if (const auto* join = std::get_if<protocol::Join>(&received->message)) {
      if (!join->in_flight.samples.ranges.empty())
        in_flight_[{received->from, join->attempt}] = join->in_flight;
    }
    if (const auto* welcome = std::get_if<protocol::Welcome>(&received->message)) {
      process.incarnation = std::max(process.incarnation, welcome->incarnation);
    }
    if (const auto* dropped = std::get_if<protocol::Dropped>(&received->message)) {
      untold_.erase(dropped->push);
    }
    const auto* head = std::get_if<protocol::Parameters>(&received->message);
    if (head != nullptr &&
        process.node.role == Role::Worker) {  // The worker continues without that push.
      std::erase_if(untold_, [&](const auto& each) {
        const PushId& push = each.first;
        return push.worker.value == process.node.index && push.incarnation == head->incarnation &&
               push.step < head->step;
      });
    }
    if (const auto* expelled = std::get_if<protocol::Expelled>(&received->message)) {
      told(process, expelled->incarnation);
    }
    return;
  }
  if (const auto* encoded = std::get_if<core::Encoded>(&input)) process.made = encoded->computed;
  const auto* down = std::get_if<core::PeerDown>(&input);
  if (down != nullptr && down->node == kCoordinator) {
    told(process, std::exchange(process.incarnation, 0));
  }
}

// This incarnation knows that it is over, and so it knows that its open pushes are dropped.
void Audit::told(const TestProcess& process, Incarnation incarnation) {
  if (process.node.role != Role::Worker) return;
  std::erase_if(untold_, [&](const auto& each) {
    return each.first.worker.value == process.node.index && each.first.incarnation <= incarnation;
  });
}

std::string Audit::see_send(Pid pid, const core::Send& send) {
  TestProcess& process = processes_[pid];
  const NodeId node = process.node;
  if (hosts_.is_forked() || (node.role == Role::Server && !is_current(process))) return {};
  if (node == kCoordinator) {
    if (std::string wrong = follow_fallback(send.message); !wrong.empty()) return wrong;
  }
  if (const auto* decide = std::get_if<protocol::Decide>(&send.message)) {
    acknowledged_ = std::max(acknowledged_, decide->done);
    for (const PushId& push : decide->drop) {
      const bool lives = std::ranges::any_of(processes_, [&](const auto& each) {
        return each.is_alive && each.node == worker_node(push.worker) &&
               each.incarnation == push.incarnation;
      });
      if (lives && !updates_.dropped().contains(push)) untold_.try_emplace(push, world_.now());
    }
    if (node == kCoordinator && decide->number > newest_decision_) {
      newest_decision_ = decide->number;
      if (decide->recode) follow_regrouping(*decide->recode);
    }
    if (std::string wrong = check_garbage(*decide); !wrong.empty()) return wrong;
    return updates_.decide(*decide);
  } else if (const auto* welcome = std::get_if<protocol::Welcome>(&send.message)) {
    if (send.to.role == Role::Worker) follow_code(welcome->coding);
    if (welcome->incarnation == 0 ||
        welcome->incarnation > core::first_incarnation(scenario_.run.history.term))
      return {};
    const auto said = in_flight_.find({send.to, welcome->attempt});
    if (said == in_flight_.end())
      return "invariant 2: a worker is given an incarnation that is over";
    updates_.goes_on({send.to.index}, said->second);
  } else if (const auto* lease = std::get_if<protocol::Lease>(&send.message)) {
    return updates_.leased({send.to.index}, *lease);
  } else if (const auto* push = std::get_if<protocol::Push>(&send.message)) {
    const auto& bad = scenario_.bad_worker;
    if (bad && push->push.worker == bad->worker && push->norm > kGarbage)
      garbage_.insert(push->push);
    return updates_.pushed(send.to.index, *push, send.payload, process.made);
  } else if (const auto* head = std::get_if<protocol::Parameters>(&send.message)) {
    return updates_.served(node.index, *head, send.payload);
  } else if (const auto* state = std::get_if<protocol::ShardState>(&send.message)) {
    if (!send.payload && send.to != kCoordinator) return {};  // A new server has nothing to give.
    return updates_.served(node.index, {.version = state->version}, send.payload);
  }
  return {};
}

void Audit::follow_code(const protocol::Coding& coding) {
  if (coding.spec.empty() || std::exchange(coding_, coding) == coding) return;
  updates_.recode(code_of(coding));
  if (sync_) sync_->recode(code_of(coding));
}

// New groups of partitioned data have a new policy, which no worker has joined yet.
void Audit::follow_regrouping(const protocol::Coding& coding) {
  if (coding.partitions.empty()) return;
  if (coding != coding_) balance_.see_regrouping(world_.now());
  follow_code(coding);
  if (sync_) expect_policy("bsp");
}

// The first gradient that a coordinator applies has nothing to be compared with.
std::string Audit::check_garbage(const protocol::Decide& decide) {
  for (const protocol::Update& update : decide.updates) {
    for (const PushId& push : update.pushes) {
      if (!garbage_.contains(push)) continue;
      if (has_history_ && scenario_.run.history.term == 0 && !is_ruined_) {
        return cat("invariant 12: the corrupt gradient of ", to_string(push), " is applied");
      }
      is_ruined_ = true;
    }
    has_history_ = has_history_ || update.weight > 0;
  }
  return {};
}

std::string Audit::see_compute(Pid pid, const core::Compute& compute, bool had_losses) {
  processes_[pid].progressed = world_.now();
  if (hosts_.is_forked()) return {};
  // Shards may serve different versions after a loss, or if messages overtake each other.
  // A worker that lacks the base of its rows gets them again, perhaps at a later version.
  const bool may_be_torn = tables().has_missed_base(pid) || had_losses ||
                           !scenario_.hosts.empty() || scenario_.network.reordering.of > 0 ||
                           !scenario_.cuts.empty();
  return updates_.computes({processes_[pid].node.index}, compute, may_be_torn);
}

std::string Audit::see_decision(const std::string& text) {
  fold(text);
  if (hosts_.is_forked()) return {};
  const auto line = parameter_server::parse_decision(text);
  if (!line) return cat("decisions.jsonl: ", to_string(line.error()));
  if (to_json(*line) != text) return "decisions.jsonl: not read as it was written";
  const auto& event = line->event.what;
  std::string wrong;
  if (const auto* pushed = std::get_if<sync::Pushed>(&event)) wrong = updates_.told(pushed->push);
  const auto* left = std::get_if<sync::Left>(&event);
  if (left != nullptr && left->may_return) updates_.lost_a_worker();
  const bool is_resumed = std::holds_alternative<sync::Resumed>(event);
  // The guard has replaced the policy. The UpdateChecker checks that no gradient is stale.
  if (std::exchange(has_policy_begun_, true) && is_resumed && scenario_.run.has_staleness_guard)
    sync_.reset();
  if (wrong.empty() && sync_ && !is_resumed) wrong = sync_->check(*line);
  if (!wrong.empty() || !line->decision.reason.empty()) return wrong;
  return "invariant 1: a policy is told what makes no sense";
}

std::string Audit::check_progress(const parameter_server::Coordinator& coordinator,
                                  Pid coordinator_pid, std::optional<Time> ended) {
  const Time now = world_.now();
  balance_.see_version(coordinator.stats().version, now);
  if (ended) {
    // A host that has missed the end waits for a majority.
    const Duration waits = scenario_.hosts.empty() ? Duration{} : scenario_.agent.minority_timeout;
    if (now - std::max(*ended, scenario_.hosts_calm_from()) > scenario_.give_up + waits + kCalm) {
      for (const TestProcess& process : processes_) {
        if (process.is_alive && now >= process.paused_until) {
          return cat("invariant 5: the run has ended, ", to_string(process.node), " has not");
        }
      }
    }
    return {};
  }
  // The wait for a partition has a deadline of its own. The run's end shows whether it was needed.
  const bool lacks_data =
      std::ranges::count(coordinator.stats().partitions, 0U, &core::PartitionStats::copies) > 0;
  if (std::exchange(seen_decisions_, coordinator.decisions()) != coordinator.decisions() ||
      lacks_data) {
    progressed_ = now;
  }
  Time calm = scenario_.calm_from == std::chrono::hours(24) ? Time{} : scenario_.calm_from;
  if (now < kCalm) return {};
  calm = std::max(calm, scenario_.hosts_calm_from());
  // Hosts without a majority must wait, and half of a fork may lack the machines to train.
  if (hosts_.is_forked() || hosts_.has_lost_majority()) return {};
  for (const Cut& cut : scenario_.cuts) {
    if (cut.end < scenario_.limit) calm = std::max(calm, cut.end);
  }
  for (const TestProcess& process : processes_) {
    // The policy may have to wait for a frozen process.
    if (process.is_alive && now <= process.paused_until) return {};
  }
  // A coordinator waits for workers for a while before it gives them up.
  const Time led = processes_[coordinator_pid].progressed;  // Time of its start.
  if (now - std::max({progressed_, calm, led}) > kCalm) {
    return cat("invariant 5: nothing is decided since ", to_seconds(progressed_), " s, phase ",
               to_string(coordinator.stats().phase));
  }
  for (const auto& [push, since] : untold_) {
    if (now - std::max(since, calm) > kCalm) {
      return cat("invariant 2: nobody told ", to_string(push), " that it is dropped");
    }
  }
  // As published, DSSP lets a worker run ahead without bound; then it waits until the slowest has
  // made as many steps. ElasticBSP with points=paper plans so many steps that a worker that slows
  // down keeps the others waiting.
  const bool is_literal = scenario_.policy.starts_with("dssp_literal") ||
                          scenario_.policy.find("points=paper") != std::string::npos;
  const Duration wait = (is_literal ? 10 : 1) * kCalm;

  if (coordinator.stats().phase != core::Phase::Training) return {};
  const bool has_free = coordinator.training()->ledger().has_free();
  for (TestProcess& process : processes_) {
    if (!process.is_alive || process.node.role != Role::Worker) continue;
    const core::RunStats& stats = coordinator.stats();
    if (process.node.index >= stats.workers.size()) continue;
    const core::WorkerStats& worker = stats.workers[process.node.index];
    // A short epoch may have no samples left for the last workers.
    const bool is_drained = !has_free && worker.state == core::WorkerStats::State::Done;
    const bool is_spare =
        !scenario_.partition_sizes.empty() && worker.state == core::WorkerStats::State::Idle;
    const bool is_expelled =
        worker.state == core::WorkerStats::State::Out && is_on_removed_host(process.node);
    if (is_drained || is_spare || is_expelled || lacks_data) process.progressed = now;
    if (has_free && now - std::max(process.progressed, calm) > wait) {
      return cat("invariant 5: ", to_string(process.node), " computes nothing since ",
                 to_seconds(process.progressed), " s");
    }
  }
  return {};
}

// A host that was cut off when the owner removed it waits for a majority until its timeout.
bool Audit::is_on_removed_host(NodeId node) const {
  return std::ranges::any_of(scenario_.host_faults, [&](const HostFault& fault) {
    return fault.kind == HostFault::Kind::Remove &&
           std::ranges::any_of(topology_.processes_at(node),
                               [&](Pid pid) { return topology_.site_of(pid) == fault.site; });
  });
}

std::string Audit::check_end(const parameter_server::Coordinator& coordinator,
                             const SimResult& result) const {
  for (const core::Alert& alert : coordinator.stats().alerts) {
    const bool is_true = scenario_.bad_worker && alert.worker == scenario_.bad_worker->worker;
    // Once corrupt gradients have ruined the model, healthy workers compute outliers too.
    if (alert.kind == core::AlertKind::Outlier && !is_true && !is_ruined_) {
      return cat("invariant 12: a false alarm: ", alert.text);
    }
  }
  if (result.exit_code != 0) {
    if (!scenario_.may_fail) {
      return cat("invariant 5: the run ends with ", result.exit_code, ": ", result.why);
    }
    if (result.why.size() < 5) {
      return "invariant 5: the run fails and does not say why";
    }
    return {};
  }
  if (hosts_.is_forked()) return {};
  if (std::string wrong = updates_.at_end(coordinator.stats(), result.parameters); !wrong.empty())
    return wrong;
  if (scenario_.balance) {
    if (std::string wrong = balance_.check_end(*scenario_.balance); !wrong.empty()) return wrong;
  }
  const bool all_applied =
      coordinator.training() != nullptr && coordinator.training()->ledger().is_done();
  if (all_applied && coordinator.training()->undecided() != 0) {
    return cat("invariant 9: ", coordinator.training()->undecided(), " pushes are kept for ever");
  }
  return {};
}

std::uint64_t Audit::final_hash() {
  fold(static_cast<std::uint64_t>(world_.now().count()));
  return hash_;
}

void Audit::fold(std::string_view text) {
  for (const char c : text) fold(static_cast<unsigned char>(c));
}

}  // namespace paceline::sim
