#include "paceline/algo/sync/elastic_rounds.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/algo/sync/limits.h"
#include "paceline/algo/sync/zipline.h"
#include "paceline/base/text.h"

namespace paceline::sync {
namespace {

constexpr int kNewWeightInverse = 4;  // a new step has a quarter of the weight in the prediction

double nanoseconds(Duration duration) { return static_cast<double>(duration.count()); }
Duration bounded(double nanoseconds) {
  return Duration{static_cast<std::int64_t>(
      std::clamp(nanoseconds, 1.0, static_cast<double>(kMaxInterval.count())))};
}

}  // namespace

Decision ElasticRounds::joined(WorkerId id, Time now) {
  workers_[id] = Worker{.began = now};
  ++in_[static_cast<std::size_t>(State::Runs)];
  return {.release = {id}, .reason = cat("worker ", id, " joins round ", superstep_)};
}

Decision ElasticRounds::stepped(const Stepped& event, Time now) {
  const WorkerId id = event.worker;
  Worker& worker = workers_.at(id);
  const std::uint64_t made = event.steps - std::exchange(worker.steps, event.steps);
  made_ += made;
  const Duration since = now - std::exchange(worker.began, now);
  const Duration took =
      std::clamp(event.took > Duration{} ? event.took : since, Duration{1}, kMaxInterval);
  constexpr std::uint64_t kCold = 2;  // A process's first step is slow, so the second replaces it.
  if (++worker.measured <= kCold) {
    worker.step = took;
  } else {
    worker.step += (took - worker.step) / kNewWeightInverse;
  }
  Decision decision;
  if (in(State::Late) == workers_.size()) return decision;  // There is nobody to plan for or flush.
  if (worker.left > 0 && worker.state == State::Flushing) {
    worker.left = 0;
    if (--slow_ == 0) flush_all(decision, now);
  } else if (worker.left > 0) {
    worker.left -= std::min(made, worker.left - 1);
    if (worker.left == 1) flush(id, worker, decision);
  }
  if (!all_flushed_ && made_ / kLongest >= steps_ * workers_.size()) flush_all(decision, now);
  plan_if_due(decision, now);
  if (!decision.flush.empty()) {
    decision.reason = cat("round ", superstep_, " has ", made_, " steps; ", decision.flush.size(),
                          " workers are flushed", decision.reason);
  }
  return decision;
}

Decision ElasticRounds::pushed(const PushId& push, Time now) {
  Worker& worker = workers_.at(push.worker);
  worker.transfer = std::clamp(now - worker.began, Duration{1}, kMaxInterval);
  const bool is_first = transfer_ == Duration{};
  // Limit the measurement, because the whole run may have been paused during the transfer.
  const Duration credible = std::max<Duration>(4 * transfer_, std::chrono::minutes(1));
  transfer_ = std::max(std::min(worker.transfer, credible), transfer_ - transfer_ / 16);
  if (worker.state == State::Late) {
    enter(worker, State::Runs);
    worker.began = now;
    worker.steps = 0;
    return {
        .apply = {{{push}}},
        .release = {push.worker},
        .reason = cat("worker ", push.worker, " comes late, and goes on in round ", superstep_)};
  }
  buffer_.push_back(push);
  enter(worker, State::Waits);
  if (std::exchange(worker.left, 0) > 0) --slow_;
  Decision decision;
  if (!all_flushed_ && slow_ == 0) flush_all(decision, now);
  decision.reason = cat("worker ", push.worker, " waits at the end of round ", superstep_, "; ",
                        in(State::Flushing), " are still flushing", decision.reason);
  if (is_first) wait_for_the_flushed();
  settle(decision, now);
  return decision;
}

Decision ElasticRounds::left(WorkerId id, Time now) {
  const Worker worker = workers_.at(id);
  workers_.erase(id);
  --in_[static_cast<std::size_t>(worker.state)];
  Decision decision;
  if (worker.left > 0 && --slow_ == 0 && !all_flushed_) flush_all(decision, now);
  decision.reason = cat("worker ", id, " left round ", superstep_, decision.reason);
  if (workers_.empty()) all_flushed_ = true;
  settle(decision, now);
  return decision;
}

Decision ElasticRounds::waited(Time now) {
  Decision decision;
  for (auto& [id, worker] : workers_) {
    if (!is_awaited(worker) || late_at(worker) > now) continue;
    if (worker.state == State::Runs) flush(id, worker, decision);
    enter(worker, State::Late);
    if (std::exchange(worker.left, 0) > 0) --slow_;
    decision.reason += cat(decision.reason.empty() ? "" : "; ", "round ", superstep_,
                           " does not wait for worker ", id, " any longer");
  }
  if (!all_flushed_ && is_planned_ && slow_ == 0) flush_all(decision, now);
  wait_for_the_flushed();
  settle(decision, now);
  return decision;
}

// A round that already has a plan keeps it.
Decision ElasticRounds::planned(std::uint64_t local_steps) {
  if (local_steps == steps_) return {};
  steps_ = local_steps;
  plan_from_ = Time{};
  return {.reason = cat("a round has ", steps_, " steps for each worker")};
}

// ---- the plan ----

// Makes the plan when the round has nearly as many steps as planned. It runs at each step, so most
// calls only compare the time.
void ElasticRounds::plan_if_due(Decision& decision, Time now) {
  if (is_planned_ || all_flushed_ || now < plan_from_) return;
  double rate = 0;  // steps per nanosecond, over all workers
  double made = static_cast<double>(made_);
  Duration longest{1};
  for (const auto& [id, worker] : workers_) {
    if (worker.state == State::Late) continue;
    if (worker.measured == 0) return;
    rate += 1 / nanoseconds(worker.step);
    made += std::min(1.0, nanoseconds(now - worker.began) / nanoseconds(worker.step));
    longest = std::max(longest, worker.step);
  }
  const double planned = static_cast<double>(steps_) * static_cast<double>(workers_.size());
  const Duration until = bounded((planned - made) / rate);
  // The slowest worker begins its last step at most this long before the round has all its steps.
  const Duration ahead = longest + longest / 2;
  if (until > ahead) {
    plan_from_ = now + (until - ahead) * 3 / 4;
  } else {
    plan(decision, now + until, longest, now);
  }
}

// Chooses the step after which each slow worker pushes. These steps end as close together as
// possible, within half a step of `target`.
void ElasticRounds::plan(Decision& decision, Time target, Duration longest, Time now) {
  std::vector<RunProgress> rows;
  std::vector<std::pair<WorkerId, std::uint64_t>> slow;  // worker, its steps before its row begins
  for (const auto& [id, worker] : workers_) {
    if (worker.state != State::Runs || 2 * worker.step <= longest) continue;
    const Time first = std::max(worker.began + worker.step, now);
    const Duration early = std::max(target - longest / 2 - first, Duration{});
    const std::int64_t before = (early + worker.step - Duration{1}) / worker.step;
    const Time begin = first + before * worker.step;
    const Duration room = std::max(target + longest / 2 - begin, Duration{});
    rows.push_back({begin, worker.step, static_cast<std::uint32_t>(1 + room / worker.step)});
    slow.emplace_back(id, static_cast<std::uint64_t>(before));
  }
  is_planned_ = true;
  slow_ = slow.size();
  if (slow.empty()) return flush_all(decision, now);
  const Superstep<Time> chosen = zipline(rows);
  for (std::size_t i = 0; i < slow.size(); ++i) {
    Worker& worker = workers_.at(slow[i].first);
    worker.left = slow[i].second + chosen.index[i];
    if (worker.left == 1) flush(slow[i].first, worker, decision);
  }
  decision.reason +=
      cat("; round ", superstep_, " is planned to end at ", fixed(to_seconds(chosen.barrier), 3),
          " s, with a step of ", slow_, " slow workers");
  wait_for_the_flushed();
}

// ---- the end of a round ----

void ElasticRounds::enter(Worker& worker, State state) {
  --in_[static_cast<std::size_t>(worker.state)];
  ++in_[static_cast<std::size_t>(state)];
  worker.state = state;
}

void ElasticRounds::flush(WorkerId id, Worker& worker, Decision& decision) {
  enter(worker, State::Flushing);
  decision.flush.push_back(id);
  if (in(State::Runs) == 0) all_flushed_ = true;
}

void ElasticRounds::flush_all(Decision& decision, Time now) {
  all_flushed_ = true;
  for (auto& [id, worker] : workers_) {
    if (worker.state != State::Runs) continue;
    // If a worker has not finished a step yet, the time so far is the only estimate.
    if (worker.measured == 0)
      worker.step = std::clamp(now - worker.began, Duration{1}, kMaxInterval);
    flush(id, worker, decision);
  }
  wait_for_the_flushed();
}

Time ElasticRounds::late_at(const Worker& worker) const {
  return worker.began + kPatience * (worker.step + std::max(worker.transfer, transfer_));
}

// Sets the time at which the next awaited worker becomes late. Before the first push, the transfer
// time is unknown, so no worker is late.
void ElasticRounds::wait_for_the_flushed() {
  wakes_at_.reset();
  if (transfer_ == Duration{}) return;
  for (const auto& [id, worker] : workers_) {
    if (!is_awaited(worker)) continue;
    wakes_at_ = std::min(wakes_at_.value_or(Time::max()), late_at(worker));
  }
}

// Makes the barrier if it is due.
void ElasticRounds::settle(Decision& decision, Time now) {
  if (!all_flushed_ || in(State::Flushing) > 0) return;
  if (!buffer_.empty()) {
    std::ranges::sort(buffer_);
    decision.reason += cat("; barrier of round ", superstep_, ": the mean of ", buffer_.size(),
                           " changes, after ", made_, " steps");
    decision.apply.push_back({std::exchange(buffer_, {})});
  }
  for (auto& [id, worker] : workers_) {
    if (worker.state != State::Waits) continue;
    enter(worker, State::Runs);
    worker.began = now;
    worker.steps = 0;
    decision.release.push_back(id);
  }
  made_ = 0;
  slow_ = 0;
  is_planned_ = all_flushed_ = false;
  plan_from_ = Time{};
  wakes_at_.reset();
  ++superstep_;
}

}  // namespace paceline::sync
