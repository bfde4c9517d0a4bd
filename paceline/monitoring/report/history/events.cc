#include "paceline/monitoring/report/history/events.h"

#include <algorithm>
#include <array>
#include <map>

#include "paceline/base/text.h"
#include "paceline/monitoring/report/history/worker_states.h"
#include "paceline/monitoring/report/run_state.h"

namespace paceline::monitoring {
namespace {

struct EventKind {
  std::string_view name;
  std::ptrdiff_t max_count;  // Limit for the kind. All limits add up to 1,000.
};
constexpr std::array<EventKind, 9> kEventKinds = {{{"joined", 200},
                                                   {"left", 200},
                                                   {"choice", 120},
                                                   {"checkpoint", 120},
                                                   {"alert", 200},
                                                   {"coordinator", 50},
                                                   {"ended", 10},
                                                   {"late", 50},
                                                   {"back", 50}}};
constexpr std::size_t kEventTextBytes = 512;

// The measurements in a reason change all the time. That is not a new plan, and neither is another
// mode while a worker is late.
std::string choice_key(const Json& status) {
  std::string reason = text(status, "reason");
  std::erase_if(reason, [](char c) { return (c >= '0' && c <= '9') || c == '.'; });
  return reason;
}

std::string alert_key(const Json& alert) {
  return cat(text(alert, "kind"), ' ', number(alert, "rank").value_or(-1), ' ',
             number(alert, "at_seconds").value_or(-1));
}

bool is_starting(const Json& status) { return text(status, "phase") == "starting"; }

std::string at_step_text(const Json& status) {
  const auto step = number(status, "step");
  return step ? cat(" at step ", fixed(*step, 0)) : "";
}

}  // namespace

void EventLog::add(Kind kind, double seconds, std::optional<std::size_t> rank,
                   std::string_view text) {
  // The phase and the clock may both tell of one new coordinator.
  const auto is_same = [&](const Event& old) { return old.kind == kind && old.seconds == seconds; };
  if (kind == Kind::Coordinator && std::ranges::any_of(events_, is_same)) return;
  if (std::ranges::count(events_, kind, &Event::kind) ==
      kEventKinds[static_cast<std::size_t>(kind)].max_count) {
    events_.erase(std::ranges::find(events_, kind, &Event::kind));
  }
  events_.insert(std::ranges::upper_bound(events_, seconds, {}, &Event::seconds),
                 {kind, seconds, rank, valid_text(text, kEventTextBytes)});
}

void EventLog::add_coordinator(double seconds) {
  add(Kind::Coordinator, seconds, {}, "a new coordinator took over the run");
}

void EventLog::compare_workers(const Json& status, double now, bool is_news) {
  for (const Json& worker : list(status, "workers")) {
    const auto rank = lane_of(field(worker, "rank"));
    if (!rank) continue;
    if (*rank >= is_present_.size()) is_present_.resize(*rank + 1);
    const bool is_present = field(worker, "present") != false;
    if (is_present == is_present_[*rank]) continue;
    is_present_[*rank] = is_present;
    if (!is_news) continue;
    add(is_present ? Kind::Joined : Kind::Left, now, rank,
        cat(worker_name(worker), is_present ? " joined" : " left"));
  }
}

void EventLog::compare_stalls(const Json& before, const Json& status, double now, double offset) {
  const Json& earlier = list(before, "stalls");
  for (const Json& stall : list(status, "stalls")) {
    const Json& rank = field(stall, "rank");
    const auto known = std::ranges::find_if(earlier, [&](const Json& each) {
      return field(each, "at_seconds") == field(stall, "at_seconds") && field(each, "rank") == rank;
    });
    const bool is_new = known == earlier.end();
    const std::optional<double> away = number(stall, "late_seconds");
    const bool has_ended = away && (is_new || !number(*known, "late_seconds"));
    if (!is_new && !has_ended) continue;
    const Json worker = find_worker(status, rank);
    if (worker.is_null()) continue;
    const double at = offset + number(stall, "at_seconds").value_or(0);
    if (is_new) {
      add(Kind::Late, std::clamp(at, 0.0, now), lane_of(rank),
          cat(worker_name(worker), " stalled", at_step_text(stall), ", and the others took over"));
    }
    // A stall also ends when the run loses the worker.
    if (has_ended && field(worker, "present") != false) {
      add(Kind::Back, std::clamp(at + *away, 0.0, now), lane_of(rank),
          cat(worker_name(worker), " is back after ", fixed(*away, 1), " s"));
    }
  }
}

void EventLog::compare(const Json& before, const Json& status, double now, double offset) {
  const std::string phase = text(status, "phase");
  const std::string phase_before = text(before, "phase");
  // A new coordinator starts without workers, although none has left.
  const bool has_trained = phase_before == "training" || phase_before == "silent" ||
                           (phase_before == "waiting" && last_seconds_ > 0);
  if (is_starting(status) && has_trained) add_coordinator(last_seconds_);
  // It is not news that workers are there at the first step, and that they go at the end.
  const bool list_grows = number(before, "other_workers") && !number(status, "other_workers");
  if (!is_starting(status))
    compare_workers(status, now,
                    last_seconds_ > 0 && !list_grows && phase != "finishing" && phase != "done");
  compare_stalls(before, status, now, offset);
  last_seconds_ = now;

  if (std::string choice = choice_key(status); !choice.empty() && choice != choice_) {
    choice_ = std::move(choice);
    add(Kind::Choice, now, {}, text(status, "reason"));
  }
  if (const auto had = number(before, "checkpoints"); had && number(status, "checkpoints") > had)
    add(Kind::Checkpoint, now, {},
        cat("the run saved checkpoint ", fixed(*number(status, "checkpoints"), 0)));

  std::map<std::string, bool> was_over;
  for (const Json& alert : list(before, "alerts"))
    was_over[alert_key(alert)] = field(alert, "active") == false;
  for (const Json& alert : list(status, "alerts")) {
    const auto known = was_over.find(alert_key(alert));
    const bool is_new = known == was_over.end();
    if (!is_new && !(known->second && field(alert, "active") == true)) continue;
    const auto raised = number(alert, "at_seconds");
    const double at = is_new && raised ? offset + *raised : now;
    add(Kind::Alert, at >= 0 ? std::min(at, now) : 0, lane_of(field(alert, "rank")),
        text(alert, "text"));
  }
  if (phase == "done" && phase_before != "done")
    add(Kind::Ended, now, {}, cat("the run ended", at_step_text(status)));
}

Json EventLog::to_json() const {
  return list_of(events_, [&](const Event& event) -> Json {
    return {{"seconds", round_seconds(event.seconds)},
            {"kind", kEventKinds[static_cast<std::size_t>(event.kind)].name},
            {"rank", or_null(event.rank)},
            {"text", event.text}};
  });
}

EventLog EventLog::from_json(const Json& json, const Json& status, double now) {
  EventLog log;
  log.compare_workers(status, now, false);
  log.last_seconds_ = now;
  log.choice_ = choice_key(status);
  for (const Json& event : json) {
    const auto kind = std::ranges::find(kEventKinds, text(event, "kind"), &EventKind::name);
    const auto seconds = number(event, "seconds");
    if (kind == kEventKinds.end() || !seconds || !(*seconds >= 0 && *seconds <= now)) continue;
    log.add(static_cast<Kind>(kind - kEventKinds.begin()), *seconds, lane_of(field(event, "rank")),
            text(event, "text"));
  }
  // A starting coordinator has not heard of its workers yet. The events say who has left.
  if (is_starting(status)) {
    log.is_present_.assign(log.is_present_.size(), now > 0);
    for (const Event& event : log.events_) {
      const bool is_move = event.kind == Kind::Joined || event.kind == Kind::Left;
      if (is_move && event.rank && *event.rank < log.is_present_.size())
        log.is_present_[*event.rank] = event.kind == Kind::Joined;
    }
  }
  return log;
}

}  // namespace paceline::monitoring
