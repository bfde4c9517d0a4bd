#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/protocol/codec.h"
#include "paceline/sim/cluster.h"

// The promises, checked after each event (SimOptions::check).
namespace paceline::sim {
namespace {

// Faults off, everybody goes on within: a link that breaks, a give-up, a silence, a repetition.
constexpr Duration kCalm = std::chrono::seconds(90);

}  // namespace

void Cluster::see_input(Pid pid, const core::Input& input) {
  Process& process = processes_[pid];
  if (const auto* received = std::get_if<core::Received>(&input)) {
    if (options_.check) fold(protocol::encode(received->message));
    if (options_.keep_log) {
      log(pid, cat("<- ", to_string(received->from), " ", protocol::name_of(received->message)));
    }
    if (!updates_) return;
    if (const auto* push = std::get_if<protocol::Push>(&received->message)) {
      if (process.node.role == Role::Server) updates_->arrived(process.node.index, push->push);
    }
    if (const auto* join = std::get_if<protocol::Join>(&received->message)) {
      if (!join->in_flight.steps.empty())
        underway_[{received->from, join->attempt}] = join->in_flight;
    }
    if (const auto* welcome = std::get_if<protocol::Welcome>(&received->message)) {
      process.incarnation = std::max(process.incarnation, welcome->incarnation);
    }
    if (const auto* dropped = std::get_if<protocol::Dropped>(&received->message)) {
      untold_.erase(dropped->push);
    }
    const auto* head = std::get_if<protocol::Parameters>(&received->message);
    if (head != nullptr && process.node.role == Role::Worker) {  // it goes on without that push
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
  const auto* down = std::get_if<core::PeerDown>(&input);
  if (down != nullptr && down->node == kCoordinator) {
    told(process, std::exchange(process.incarnation, 0));
  }
  if (options_.keep_log) {
    static constexpr const char* kNames[] = {
        "Started",    "Received",         "PeerUp",       "PeerDown",
        "TimerFired", "GradientComputed", "Measured",     "ProcessDied",
        "SlotsAdded", "StopRequested",    "MoreComputed", "OptimizerRead",
        "Saved",      "TakeOver",         "SaveNow",      "Minority"};
    if (!std::holds_alternative<core::TimerFired>(input)) log(pid, kNames[input.index()]);
  }
}

// That life knows that it is over, and with it what it pushed and was not applied.
void Cluster::told(const Process& process, Incarnation incarnation) {
  if (process.node.role != Role::Worker) return;
  std::erase_if(untold_, [&](const auto& each) {
    return each.first.worker.value == process.node.index && each.first.incarnation <= incarnation;
  });
}

void Cluster::see_send(Pid pid, const core::Send& send) {
  Process& process = processes_[pid];
  const NodeId node = process.node;
  if (node.role == Role::Replica || send.to.role == Role::Replica) return;
  if (const auto* decide = std::get_if<protocol::Decide>(&send.message)) {
    for (const PushId& push : decide->drop) {
      const bool lives = std::ranges::any_of(processes_, [&](const auto& each) {
        return each.is_alive && each.node == worker_node(push.worker) &&
               each.incarnation == push.incarnation;
      });
      if (lives && !updates_->dropped().contains(push)) untold_.try_emplace(push, world_.now());
    }
    fail(updates_->decide(*decide));
  } else if (const auto* welcome = std::get_if<protocol::Welcome>(&send.message)) {
    if (welcome->incarnation == 0 || welcome->incarnation > core::first_life(scenario_.run.term))
      return;
    const auto said = underway_.find({send.to, welcome->attempt});
    if (said == underway_.end()) return fail("promise 2: a worker is given a life that is over");
    updates_->goes_on({send.to.index}, said->second);
  } else if (const auto* lease = std::get_if<protocol::Lease>(&send.message)) {
    fail(updates_->leased({send.to.index}, *lease));
  } else if (const auto* push = std::get_if<protocol::Push>(&send.message)) {
    fail(updates_->pushed(send.to.index, *push, send.payload, process.made));
  } else if (const auto* head = std::get_if<protocol::Parameters>(&send.message)) {
    fail(updates_->served(node.index, *head, send.payload));
  }
}

void Cluster::check_progress() {
  if (!result_.failure.empty()) return;
  const Time now = world_.now();
  if (coordinator_ended_) {
    if (now - *coordinator_ended_ > scenario_.give_up + kCalm) {
      for (const Process& process : processes_) {
        if (process.is_alive && !process.is_paused) {
          return fail(cat("promise 5: the run has ended, ", to_string(process.node), " has not"));
        }
      }
    }
    return;
  }
  if (std::exchange(seen_number_, coordinator().decisions()) != coordinator().decisions()) {
    progressed_ = now;
  }
  Time calm = scenario_.calm_from == std::chrono::hours(24) ? Time{} : scenario_.calm_from;
  for (const Cut& cut : scenario_.cuts) {
    if (cut.end < scenario_.limit) calm = std::max(calm, cut.end);
  }
  for (const Process& process : processes_) {
    if (process.is_alive && process.is_paused) return;
  }
  // A coordinator waits for workers for a while before it gives them up.
  const Time led = processes_[coordinator_pid_].progressed;  // since its start
  if (now - std::max({progressed_, calm, led}) > kCalm) {
    fail(cat("promise 5: nothing is decided since ", to_seconds(progressed_), " s, phase ",
             to_string(coordinator().stats().phase)));
  }
  for (const auto& [push, since] : untold_) {
    if (now - std::max(since, calm) > kCalm) {
      fail(cat("promise 2: nobody told ", to_string(push), " that it is dropped"));
    }
  }
  // As published, DSSP lets a worker run ahead without bound; then it waits until the slowest has
  // made as many steps. And ElasticBSP plans so many steps that one who becomes slower keeps the
  // others waiting.
  const bool is_literal = scenario_.policy.starts_with("dssp_literal") ||
                          scenario_.policy.find("points=paper") != std::string::npos;
  // A round is so long.
  const auto steps =
      static_cast<std::int64_t>(std::max<std::uint64_t>(scenario_.run.local_steps, 1));
  const Duration wait = (is_literal ? 10 : 1) * steps * kCalm;
  if (coordinator().stats().phase != core::Phase::Training) return;
  if (!coordinator().training()->ledger().has_free()) return;
  for (const Process& process : processes_) {
    if (!process.is_alive || process.node.role != Role::Worker) continue;
    if (now - std::max(process.progressed, calm) > wait) {
      fail(cat("promise 5: ", to_string(process.node), " computes nothing since ",
               to_seconds(process.progressed), " s"));
    }
  }
}

void Cluster::check_end() {
  if (!coordinator_ended_) return fail("promise 5: nothing is left to happen, and no end");
  if (!options_.check) return;
  if (result_.exit_code != 0) {
    if (!scenario_.may_fail) {
      fail(cat("promise 5: the run ends with ", result_.exit_code, ": ", result_.why));
    } else if (result_.why.size() < 5) {
      fail("promise 5: the run fails and does not say why");
    }
    return;
  }
  fail(updates_->at_end(coordinator().stats(), result_.parameters));
  const bool all_applied = coordinator().training()->ledger().is_done();
  if (all_applied && coordinator().training()->undecided() != 0) {
    fail(cat("promise 9: ", coordinator().training()->undecided(), " pushes are kept for ever"));
  }
}

void Cluster::fail(const std::string& what) {
  if (what.empty() || !result_.failure.empty()) return;
  result_.failure = cat(what, " (at ", fixed(to_seconds(world_.now()), 6), " s)");
}

void Cluster::fold(std::string_view text) {
  for (const char c : text) fold(static_cast<unsigned char>(c));
}

}  // namespace paceline::sim
