#include "paceline/sync/policy_base.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/sync/limits.h"

namespace paceline::sync {
namespace {

template <typename... Parts>
tl::unexpected<Error> broken(const Parts&... parts) {
  return invalid(cat(parts...));
}

}  // namespace

Decision PolicyBase::step(const Event& event) {
  Answer answer = try_step(event);
  PACELINE_CHECK(answer.status.has_value(), answer.status.error().what);
  return std::move(answer.decision);
}

PolicyBase::Answer PolicyBase::try_step(const Event& event) {
  const Time now = std::clamp(event.now, now_, kLatest);
  std::optional<Decision> accepted =
      std::visit([&](const auto& what) { return accept(what, now); }, event.what);
  if (!accepted) return {};
  now_ = now;
  has_begun_ = true;
  std::ranges::sort(accepted->cancel);
  std::ranges::sort(accepted->release);
  Status kept = carry_out(*accepted);
  return {*std::move(accepted), std::move(kept)};
}

std::optional<Decision> PolicyBase::accept(const Joined& event, Time now) {
  Worker& worker = workers_[event.worker];
  if (worker.in) return std::nullopt;
  worker.in = true;
  worker.away = false;
  return joined(event.worker, now);
}

std::optional<Decision> PolicyBase::accept(const Pushed& event, Time now) {
  Worker* const worker = workers_.find(event.push.worker);
  if (worker == nullptr || !worker->released || event.push <= worker->newest) return std::nullopt;
  worker->released = false;
  worker->begins_next = event.begins_next;
  worker->newest = event.push;
  worker->undecided.push_back(event.push);
  return pushed(event.push, now);
}

std::optional<Decision> PolicyBase::accept(const Left& event, Time now) {
  Worker* const worker = workers_.find(event.worker);
  if (worker == nullptr || !(worker->in || (worker->away && !event.may_return))) {
    return std::nullopt;
  }
  worker->in = worker->released = false;
  worker->away = event.may_return && reserves_slots();
  return worker->away ? away(event.worker, now) : left(event.worker, now);
}

std::optional<Decision> PolicyBase::accept(const Resumed& event, Time) {
  if (has_begun_) return std::nullopt;
  superstep_ = event.superstep;
  return Decision{.reason = cat("the run goes on with superstep ", superstep_)};
}

Status PolicyBase::carry_out(const Decision& decision) {
  if (decision.reason.empty()) return broken("a decision comes without its reason");
  for (const Apply& apply : decision.apply) {
    if (apply.pushes.empty()) return broken("an update holds no push");
    if (!std::ranges::is_sorted(apply.pushes)) {
      return broken("the pushes of an update are not sorted by worker, incarnation and step");
    }
    for (const PushId& push : apply.pushes) {
      if (Status decided = decide(push, "applied"); !decided) return decided;
    }
  }
  for (const PushId& push : decision.drop) {
    if (Status decided = decide(push, "dropped"); !decided) return decided;
  }
  for (const WorkerId id : decision.cancel) {
    Worker* const worker = workers_.find(id);
    if (worker == nullptr || !worker->released) {
      return broken("worker ", id, " is cancelled although it was not released");
    }
    worker->in = worker->released = false;
  }
  for (const WorkerId id : decision.release) {
    Worker* const worker = workers_.find(id);
    if (worker == nullptr || !worker->in) {
      return broken("worker ", id, " is released although it is not in the run");
    }
    if (worker->released) {
      return broken("worker ", id, " is released twice: it has not pushed since");
    }
    worker->released = true;
  }
  return {};
}

Status PolicyBase::decide(const PushId& push, const char* how) {
  Worker* const worker = workers_.find(push.worker);
  if (worker != nullptr && std::erase(worker->undecided, push) == 1) return {};
  const bool was_made = worker != nullptr && push <= worker->newest;
  return broken("the push of ", to_string(push), " is ", how,
                was_made ? " although it was decided before" : " although nobody made it");
}

Status PolicyBase::check_progress() {
  bool somebody_is_in = false, may_go_on = false, may_return = false;
  std::optional<PushId> undecided;
  workers_.for_each([&](const Worker& worker) {
    somebody_is_in |= worker.in;
    may_go_on |= worker.released;
    may_return |= worker.away;
    if (!worker.undecided.empty()) undecided = worker.undecided.front();
  });
  if (somebody_is_in && !may_go_on) return broken("all wait, and nobody may go on");
  if (!somebody_is_in && !may_return && undecided) {
    return broken("the last worker left, and the push of ", to_string(*undecided),
                  " is neither applied nor dropped");
  }
  return {};
}

}  // namespace paceline::sync
