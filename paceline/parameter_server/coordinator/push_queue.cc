#include "paceline/parameter_server/coordinator/push_queue.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"

namespace paceline::parameter_server {

// ---- the servers ----

void PushQueue::measured(std::uint32_t server, Duration update_time) {
  // The limit keeps a wrong report from stopping the run.
  constexpr Duration kMaxUpdateTime = std::chrono::seconds(10);
  update_times_[server] = std::min(update_time, kMaxUpdateTime);
}

// The servers' answers would come a round trip too late, so the queue predicts when they are free.
void PushQueue::ordered(std::size_t updates) {
  busy_until_ =
      std::max(busy_until_, parts_.out.now()) + static_cast<Duration::rep>(updates) * update_time();
}

Duration PushQueue::update_time() const {
  const Duration slowest = std::ranges::max(update_times_);
  return slowest < kMinUpdateTime ? Duration{} : slowest;
}

// With a whole learning rate for each update, fewer updates would learn less.
bool PushQueue::merges() const {
  return update_time() > Duration{} && parts_.strategy.policy().allows_merging() &&
         parts_.options.lr_scale != optim::LrScale::PerUpdate;
}

// A worker pushes again at the earliest after an update and a pass.
bool PushQueue::is_overloaded() const {
  const double update = to_seconds(update_time());
  if (update == 0) return false;
  double load = 0;
  for (const auto& [worker, step] : steps_) {
    const SlotState state = parts_.slots[worker];
    if (step.pass && (state == SlotState::Computing || state == SlotState::Waiting))
      load += update / (update + to_seconds(*step.pass));
  }
  return load > 1;
}

// ---- a step ----

void PushQueue::released(const PushId& push) {
  Step& step = steps_[push.worker];
  step.push = push;
  step.released = parts_.out.now();
  step.sent.reset();
  step.due.reset();
  if (step.until_sent) step.due = step.released + *step.until_sent + step.transfer;
}

void PushQueue::reported(const PushId& push, Duration pass) {
  steps_[push.worker].pass = pass;
  note_sent(push);
}

// The report of the pass may come after the push, and even after the next release.
void PushQueue::note_sent(const PushId& push) {
  Step& step = steps_[push.worker];
  if (step.push != push || step.sent) return;
  step.sent = parts_.out.now();
  step.until_sent = *step.sent - step.released;
  step.due = *step.sent + step.transfer;
}

void PushQueue::add(const protocol::Held& held) {
  const Time now = last_arrival_ = parts_.out.now();
  note_sent(held.push);
  // The time since the report also has the wait for busy servers, and the transfer may have begun
  // before the report.
  Step& step = steps_[held.push.worker];
  step.transfer = std::min(now - step.sent.value_or(now),
                           core::duration_of(parts_.pushes.find(held.push)->arrival.nanoseconds));
  step.due.reset();
  waiting_.push_back(held);
}

// ---- the next update ----

std::vector<protocol::Held> PushQueue::take_due() {
  // Their workers have left, or were cancelled.
  std::erase_if(waiting_, [&](const auto& held) { return !parts_.pushes.find(held.push); });
  if (waiting_.empty()) return {};
  if (!merges()) {
    std::vector<protocol::Held> first{waiting_.front()};
    waiting_.erase(waiting_.begin());
    return first;
  }
  if (const std::optional<Time> until = wait_until()) {
    parts_.out.emit(core::SetTimer{core::TimerId::Update, *until});
    return {};
  }
  return take_fitting(waiting_, [&](const protocol::Held& held) { return size_of(held); });
}

// Only a policy that allows merging decides several pushes together. It drops and cancels nothing.
sync::Decision PushQueue::merge(std::span<const PolicyAnswer> answers) {
  sync::Decision all = answers.front().decision;
  for (const auto& [event, next] : answers.subspan(1)) {
    PACELINE_CHECK(next.drop.empty() && next.cancel.empty(),
                   "merged decisions only apply and release");
    all.apply.insert(all.apply.end(), next.apply.begin(), next.apply.end());
    all.release.insert(all.release.end(), next.release.begin(), next.release.end());
  }
  return all;
}

bool PushQueue::is_barrier(std::span<const PolicyAnswer> answers, const protocol::Decide& decide) {
  const auto has_several_pushes = [](const auto& updates) {
    return updates.size() > 1 || (updates.size() == 1 && updates.front().pushes.size() > 1);
  };
  const auto wants = [&](const PolicyAnswer& own) {
    return has_several_pushes(own.decision.apply);
  };
  return has_several_pushes(decide.updates) &&
         (answers.size() == 1 || std::ranges::any_of(answers, wants));
}

// A push that just misses an update waits for all of it. So waiting for that push costs less time
// in total, as long as it takes less than half an update. The deadline allows for the servers'
// checks.
std::optional<Time> PushQueue::wait_until() {
  const Time now = parts_.out.now();
  if (now < busy_until_) return busy_until_;
  if (!is_overloaded() || !has_room()) return std::nullopt;
  const Time since = std::max(busy_until_, last_arrival_);
  const Time soon = since + update_time() / 2;
  const Time deadline = since + update_time();
  for (auto& [worker, step] : steps_) {
    if (!step.due || *step.due > soon || parts_.slots[worker] != SlotState::Computing) continue;
    if (now < deadline) return deadline;
    step.due.reset();
  }
  return std::nullopt;
}

bool PushQueue::has_room() const {
  Size all{.planned = size_of(waiting_.front()).planned};
  for (const protocol::Held& held : waiting_) all.samples += held.samples;
  return fits(all, {1, all.planned});
}

PushQueue::Size PushQueue::size_of(const protocol::Held& held) const {
  return {held.samples, parts_.pushes.find(held.push)->first.planned};
}

bool PushQueue::fits(const Size& update, const Size& push) const {
  constexpr double kOneStep = 1 + 1e-9;
  return push.planned == update.planned &&
         parts_.assignment.steps_of(update.samples + push.samples, update.planned) <= kOneStep;
}

template <typename Push, typename SizeOf>
std::vector<Push> PushQueue::take_fitting(std::vector<Push>& pushes, const SizeOf& size_of) const {
  std::vector<Push> taken;
  Size update{.planned = size_of(pushes.front()).planned};
  for (Push& push : std::exchange(pushes, {})) {
    const Size size = size_of(push);
    const bool is_taken = taken.empty() || fits(update, size);
    if (is_taken) update.samples += size.samples;
    (is_taken ? taken : pushes).push_back(std::move(push));
  }
  return taken;
}

std::vector<PendingPush> PushQueue::take_one_step(std::vector<PendingPush>& pushes) const {
  // A skipped step moves nothing, so its samples must not add to the rate of the others.
  const auto skipped = std::ranges::find_if(
      pushes, [](const PendingPush& push) { return push.reduction.weight == 0; });
  if (skipped != pushes.end()) {
    std::vector<PendingPush> alone{std::move(*skipped)};
    pushes.erase(skipped);
    return alone;
  }
  return take_fitting(pushes, [](const PendingPush& push) {
    return Size{count_of(push.trained), push.first.planned};
  });
}

}  // namespace paceline::parameter_server
