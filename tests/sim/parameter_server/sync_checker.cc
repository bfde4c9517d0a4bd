#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "tests/sim/parameter_server/checkers.h"

namespace paceline::sim {
namespace {

bool goes_on(const sync::Decision& decision, WorkerId id) {
  return std::ranges::find(decision.release, id) != decision.release.end();
}

std::string check_applied_at_once(const parameter_server::DecisionLine& line) {
  const std::vector<sync::Apply>& updates = line.decision.apply;
  const auto* pushed = std::get_if<sync::Pushed>(&line.event.what);
  if (pushed == nullptr) return updates.empty() ? "" : "an update without a push";
  if (updates.size() == 1 && updates.front().pushes == std::vector{pushed->push}) return {};
  return cat(to_string(pushed->push), " is not applied alone and at once");
}

}  // namespace

SyncChecker::SyncChecker(const std::string& spec, std::shared_ptr<const CheckedCode> code)
    : name_(spec.substr(0, spec.find(':'))), code_(std::move(code)) {
  if (name_ == "k_sync" || name_ == "backup" || name_ == "ringmaster") {
    high_ = parse_uint(spec.substr(spec.find(':') + 1)).value_or(0);
  }
  if (name_ != "ssp" && name_ != "dssp" && name_ != "dssp_literal") return;
  const std::string bounds = spec.substr(spec.find(':') + 1);
  const auto parts = split(bounds, '-');
  low_ = parse_uint(parts.front()).value_or(0);
  high_ = parse_uint(parts.back()).value_or(0);
}

std::string SyncChecker::check(const parameter_server::DecisionLine& line) {
  std::string wrong = check_event(line);
  const bool is_quorum = name_ == "k_sync" || name_ == "backup";
  if (wrong.empty() && code_) {
    wrong = check_coded(line);
  } else if (wrong.empty() && is_quorum) {
    wrong = check_quorum(line);
  } else if (wrong.empty() && name_ == "bsp") {
    wrong = check_bsp(line);
  } else if (wrong.empty() && name_ == "elastic_bsp") {
    wrong = check_elastic(line);
  } else if (wrong.empty() && name_ == "dssp") {
    wrong = check_lead(line);
  } else if (wrong.empty() && name_ == "ringmaster") {
    wrong = check_ringmaster(line);
  } else if (wrong.empty()) {
    const bool has_gap = name_ == "asp" || name_.find("ssp") != std::string::npos;
    wrong = has_gap ? check_gap(line) : "SyncChecker has no rule for this policy yet";
  }
  if (wrong.empty()) wrong = check_cancel(line.decision);
  if (!wrong.empty()) return cat("invariant 1 (sync, ", name_, "): ", wrong);
  for (const WorkerId id : line.decision.release) {
    const auto worker = workers_.find(id);
    if (worker == workers_.end()) {
      return cat("invariant 1: worker ", id, " is released and is not in");
    }
    if (worker->second.released) return cat("invariant 1: worker ", id, " is released twice");
    worker->second.released = true;
    worker->second.superstep = superstep_;
    worker->second.since_release.clear();
    if (!worker->second.is_ahead) worker->second.missed.clear();
  }
  return {};
}

std::string SyncChecker::check_cancel(const sync::Decision& decision) {
  for (const WorkerId id : decision.cancel) {
    const auto worker = workers_.find(id);
    if (worker == workers_.end() || !worker->second.released) {
      return cat("worker ", id, " is cancelled and owes nothing");
    }
    workers_.erase(worker);
  }
  return {};
}

// Checks k_sync and backup. The superstep's pushes become one update as soon as there are enough.
// k_sync cancels the late workers, and backup drops their pushes.
std::string SyncChecker::check_quorum(const parameter_server::DecisionLine& line) {
  const sync::Decision& decision = line.decision;
  const auto* pushed = std::get_if<sync::Pushed>(&line.event.what);
  if (pushed != nullptr && workers_.at(pushed->push.worker).superstep < superstep_) {
    const bool is_dropped = decision.drop == std::vector{pushed->push} && decision.apply.empty();
    return is_dropped ? std::string() : cat(to_string(pushed->push), " is late, and not dropped");
  }
  if (!decision.drop.empty()) return "something is dropped that is not late";
  if (pushed != nullptr) buffer_.insert(pushed->push);
  std::size_t waiting = 0;
  for (const auto& [id, worker] : workers_) waiting += worker.released ? 0 : 1;
  if (std::holds_alternative<sync::Joined>(line.event.what)) --waiting;
  const bool is_full = name_ == "k_sync" ? buffer_.size() >= high_ || waiting == workers_.size()
                                         : waiting + high_ >= workers_.size();
  const bool is_join = std::holds_alternative<sync::Joined>(line.event.what);
  const bool is_due = is_full && !buffer_.empty() && !is_join;
  if (is_due == decision.apply.empty())
    return cat("an update too early or late: ", decision.reason);
  if (!is_due) return {};
  const std::vector<PushId> together(buffer_.begin(), buffer_.end());
  if (decision.apply.size() != 1 || decision.apply.front().pushes != together) {
    return "an update of other pushes than those of the superstep";
  }
  if (decision.release.size() != waiting) return "not all who waited go on";
  const std::size_t late = name_ == "k_sync" ? workers_.size() - waiting : 0;
  if (decision.cancel.size() != late) return "not all who are late are cancelled";
  buffer_.clear();
  ++superstep_;
  return {};
}

bool SyncChecker::can_decode(const std::set<PushId>& pushes) const {
  std::vector<std::uint32_t> slots = code_->slots_of({pushes.begin(), pushes.end()});
  std::ranges::sort(slots);
  return code_->linear->can_decode(slots);
}

// A superstep closes with the push that makes it decodable. The late workers are cancelled.
std::string SyncChecker::check_coded(const parameter_server::DecisionLine& line) {
  const sync::Decision& decision = line.decision;
  const auto* pushed = std::get_if<sync::Pushed>(&line.event.what);
  if (pushed == nullptr) {
    return decision.apply.empty() ? std::string() : "an update without a push";
  }
  const auto same = [&](const PushId& push) { return push.worker == pushed->push.worker; };
  if (std::ranges::any_of(buffer_, same)) {
    const bool is_dropped = decision.drop == std::vector{pushed->push} && decision.apply.empty();
    return is_dropped ? std::string() : "the second push of a superstep is not dropped";
  }
  buffer_.insert(pushed->push);
  const bool is_due = can_decode(buffer_);
  if (is_due == decision.apply.empty()) {
    return cat("decoded ", is_due ? "too late: " : "too early: ", decision.reason);
  }
  if (!is_due) return {};
  if (decision.apply.front().pushes != std::vector<PushId>(buffer_.begin(), buffer_.end())) {
    return "decoded from other pushes than those of the superstep";
  }
  std::size_t waiting = 0;
  for (const auto& [id, worker] : workers_) waiting += worker.released ? 0 : 1;
  if (decision.release.size() != waiting) return "not all who waited go on";
  if (decision.cancel.size() != workers_.size() - waiting)
    return "not all who are late are cancelled";
  buffer_.clear();
  return {};
}

std::string SyncChecker::check_event(const parameter_server::DecisionLine& line) {
  if (const auto* joined = std::get_if<sync::Joined>(&line.event.what)) {
    if (workers_.contains(joined->worker)) return cat("worker ", joined->worker, " joins twice");
    const Step clock = workers_.empty() ? 0 : min_clock();
    workers_[joined->worker].clock = clock;
    away_.erase(joined->worker);
    seen_.insert(joined->worker);
    if (name_ != "bsp" && name_ != "dssp" && !goes_on(line.decision, joined->worker)) {
      return cat("worker ", joined->worker, " joins and is not released");
    }
  } else if (const auto* left = std::get_if<sync::Left>(&line.event.what)) {
    was_away_ = away_.erase(left->worker) != 0;
    if (workers_.erase(left->worker) == 0 && !was_away_) {
      return cat("worker ", left->worker, " leaves twice");
    }
    if (left->may_return) away_.insert(left->worker);
  } else if (const auto* pushed = std::get_if<sync::Pushed>(&line.event.what)) {
    const PushId push = pushed->push;
    const auto worker = workers_.find(push.worker);
    if (worker == workers_.end()) return cat("a push of one that is not in: ", to_string(push));
    if (!worker->second.released) return cat("a push that nobody released: ", to_string(push));
    const auto [newest, is_first] = newest_.try_emplace(push.worker, push);
    if (!is_first && push <= newest->second) return cat("an old push: ", to_string(push));
    newest->second = push;
    worker->second.released = false;
    worker->second.is_ahead = pushed->begins_next;
    worker->second.missed = worker->second.since_release;
    worker->second.last = push;
    ++worker->second.clock;
    ++worker->second.pushes;
  }
  return {};
}

Step SyncChecker::min_clock() const {
  return std::ranges::min_element(workers_, {}, [](const auto& w) { return w.second.clock; })
      ->second.clock;
}

// Checks that a barrier happens exactly when it is due. The waiting pushes become one update, in
// order of worker id, and every worker goes on.
std::string SyncChecker::check_barrier(const sync::Decision& decision) {
  const bool is_due = !buffer_.empty() && std::ranges::all_of(workers_, [](const auto& worker) {
    return worker.second.waiting;
  });
  const std::vector<PushId> together(buffer_.begin(), buffer_.end());
  const bool is_made = !decision.apply.empty() && decision.apply.back().pushes == together;
  if (is_due != (is_made && !buffer_.empty())) {
    return cat("a barrier is ", is_due ? "" : "not ", "due with ", buffer_.size(),
               " pushes waiting: ", decision.reason);
  }
  if (!is_due) return {};
  if (decision.release.size() != workers_.size()) return "a barrier does not release everybody";
  for (auto& [id, worker] : workers_) {
    if (std::ranges::count(together, id, &PushId::worker) == 0) {
      return cat("the barrier is made without a push of worker ", id);
    }
    worker.pushes = worker.quota = 0;
    worker.waiting = false;
  }
  buffer_.clear();
  planned_ = is_overdue_ = false;
  return {};
}

// A superstep has a batch for each worker that is in the run or may come back. A waiting worker
// takes a missing batch. When no batch is missing and nobody computes, the pushes become one update
// and every worker goes on.
std::string SyncChecker::check_bsp(const parameter_server::DecisionLine& line) {
  const sync::Decision& decision = line.decision;
  if (const auto* pushed = std::get_if<sync::Pushed>(&line.event.what))
    buffer_.insert(pushed->push);
  std::vector<WorkerId> waiting;
  for (const auto& [id, worker] : workers_) {
    if (!worker.released) waiting.push_back(id);
  }
  const std::size_t given_out = buffer_.size() + workers_.size() - waiting.size();
  const std::size_t missing = std::max(given_out, workers_.size() + away_.size()) - given_out;
  const auto* left = std::get_if<sync::Left>(&line.event.what);
  const bool nobody_is_left =
      left != nullptr && !was_away_ && !left->may_return && workers_.empty();
  const bool is_due =
      !buffer_.empty() && (nobody_is_left || (missing == 0 && given_out == buffer_.size()));
  if (is_due == decision.apply.empty()) {
    return cat("a barrier is ", is_due ? "" : "not ", "due with ", buffer_.size(),
               " pushes: ", decision.reason);
  }
  if (is_due) {
    const std::vector<PushId> together(buffer_.begin(), buffer_.end());
    if (decision.apply.size() != 1 || decision.apply.front().pushes != together) {
      return "an update of other pushes than those of the superstep";
    }
    buffer_.clear();
  } else if (const auto* joined = std::get_if<sync::Joined>(&line.event.what);
             joined != nullptr && missing > 0) {
    waiting = {joined->worker};
  } else {
    waiting.resize(std::min(waiting.size(), missing));
  }
  return decision.release == waiting ? std::string() : "others go on than those who should";
}

std::string SyncChecker::check_elastic(const parameter_server::DecisionLine& line) {
  const sync::Decision& decision = line.decision;
  if (const auto* pushed = std::get_if<sync::Pushed>(&line.event.what)) {
    Worker& worker = workers_.at(pushed->push.worker);
    const bool is_alone = !decision.apply.empty() &&
                          decision.apply.front().pushes == std::vector{pushed->push} &&
                          !(planned_ && worker.quota == worker.pushes);
    const bool others_wait = std::ranges::all_of(
        workers_, [](const auto& w) { return w.second.quota == 0 || w.second.waiting; });
    const bool is_last =
        planned_ && (worker.quota > 0 ? worker.pushes >= worker.quota : others_wait);
    // The oracle in sync checks when the deadline passes. From then on, each push is a last
    // one.
    const bool is_stopped =
        !goes_on(decision, pushed->push.worker) || decision.reason.starts_with("barrier");
    if (is_stopped && !is_last) is_overdue_ = true;
    if (pushed->begins_next) {
      if (is_stopped) return cat("worker ", pushed->push.worker, " computes across a barrier");
      if (worker.quota > 0 && worker.pushes > worker.quota)
        return cat("worker ", pushed->push.worker, " computes ahead beyond its quota");
    } else if (is_last || is_overdue_) {
      if (!is_stopped) return cat(to_string(pushed->push), " is the last, and its worker goes on");
      buffer_.insert(pushed->push);
      worker.waiting = true;
    } else if (!is_alone) {
      return cat(to_string(pushed->push), " is not applied when it comes, and is not the last");
    }
  }
  const bool all_monitored = !workers_.empty() && std::ranges::all_of(workers_, [](const auto& w) {
    return w.second.pushes >= 2;
  });
  const bool has_plan = !decision.plan.empty();
  if (!planned_ && has_plan != (all_monitored && !is_overdue_))
    return cat("a plan too early or late: ", decision.reason);
  if (planned_ && has_plan) return "a plan in the middle of a superstep";
  if (has_plan) {
    planned_ = true;
    if (std::string wrong = take_plan(decision.plan); !wrong.empty()) return wrong;
  }
  const std::string wrong = check_barrier(decision);
  if (workers_.empty()) planned_ = false;
  return wrong;
}

std::string SyncChecker::take_plan(const std::vector<std::uint32_t>& plan) {
  if (plan.size() != workers_.size()) return "a plan for other workers than those that are in";
  auto pushes = plan.begin();
  for (auto& [id, worker] : workers_) {
    if (*pushes == 0) return cat("the quota of worker ", id, " is none");
    worker.quota = worker.pushes + *pushes++;
  }
  return {};
}

void SyncChecker::note_update(WorkerId from) {
  for (auto& [id, worker] : workers_) {
    if (worker.is_running()) ++worker.missed[from];
    ++worker.since_release[from];
  }
}

// Under dssp, no running step misses more than high + 1 updates of any other worker.
std::string SyncChecker::check_lead(const parameter_server::DecisionLine& line) {
  if (const auto* pushed = std::get_if<sync::Pushed>(&line.event.what)) {
    note_update(pushed->push.worker);
  }
  for (const auto& [id, worker] : workers_) {
    if (worker.released) continue;
    Step lead = 0;
    for (auto& [other_id, other] : workers_) {
      if (other.is_running()) lead = std::max(lead, other.missed[id]);
    }
    const bool is_released = goes_on(line.decision, id);
    if (lead > high_ && is_released) return cat("worker ", id, " goes on with a lead of ", lead);
    if (lead <= low_ && !is_released) return cat("worker ", id, " is held with a lead of ", lead);
  }
  return check_applied_at_once(line);
}

std::string SyncChecker::check_ringmaster(const parameter_server::DecisionLine& line) {
  const auto* pushed = std::get_if<sync::Pushed>(&line.event.what);
  if (pushed == nullptr) return check_applied_at_once(line);
  const PushId& push = pushed->push;
  if (!goes_on(line.decision, push.worker)) return cat("worker ", push.worker, " is held");
  Step staleness = 0;
  for (const auto& [from, updates] : workers_.at(push.worker).missed) staleness += updates;
  const Step threshold = high_ > 0 ? high_ : 4 * seen_.size();
  if (staleness < threshold) {
    note_update(push.worker);
    return check_applied_at_once(line);
  }
  if (line.decision.drop == std::vector{push} && line.decision.apply.empty()) return {};
  return cat(to_string(push), " is ", staleness, " updates old, and not dropped");
}

// Under asp, ssp and dssp_literal, the gap to the slowest worker decides who may go on.
std::string SyncChecker::check_gap(const parameter_server::DecisionLine& line) {
  for (const auto& [id, worker] : workers_) {
    const Step gap = worker.clock - min_clock();
    if (name_ == "ssp" && gap > low_ + 1) return cat("worker ", id, " is ", gap, " steps ahead");
    if (worker.released) continue;
    const bool is_released = goes_on(line.decision, id);
    const bool must_go_on = name_ == "asp" || gap <= low_;
    if (must_go_on && !is_released) return cat("worker ", id, " is held ", gap, " steps ahead");
    const bool must_wait = name_ == "ssp" && gap > low_;
    if (must_wait && is_released) return cat("worker ", id, " goes on ", gap, " steps ahead");
  }
  return check_applied_at_once(line);
}

}  // namespace paceline::sim
