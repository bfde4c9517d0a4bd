#include "paceline/sync/dssp.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/sync/limits.h"

namespace paceline::sync {

std::string DSSP::spec() const { return cat("dssp:", low_, "-", high_); }

Decision DSSP::joined(WorkerId id, Time now) {
  workers_[id].interval.reset();
  waiting_.insert(id);
  Decision decision{.reason = cat("worker ", id, " joins and ", explain(id, now))};
  release_waiting(decision, now);
  return decision;
}

Decision DSSP::pushed(const PushId& push, Time now) {
  const WorkerId id = push.worker;
  Worker& worker = workers_[id];
  worker.interval = std::min(now - worker.released, kMaxInterval);
  ++worker.lead;
  counted_.push_back({id, releases_});
  worker.released = now;  // A step that has begun ahead needs its release to end.
  end_step(id, find(id)->begins_next);
  waiting_.insert(id);
  Decision decision{.apply = {{{push}}}, .reason = cat("worker ", id, " ", explain(id, now))};
  release_waiting(decision, now);
  return decision;
}

Decision DSSP::left(WorkerId id, Time now) {
  end_step(id, false);
  waiting_.erase(id);
  Decision decision{.reason = cat("worker ", id, " left")};
  release_waiting(decision, now);
  return decision;
}

void DSSP::end_step(WorkerId id, bool begins_next) {
  Worker& worker = workers_[id];
  if (const auto begun = std::exchange(worker.begun, std::nullopt)) running_.erase(*begun);
  worker.is_ahead = begins_next;
  if (begins_next) running_[worker.begun.emplace(worker.release)] = id;
  const std::uint64_t oldest = running_.empty() ? releases_ + 1 : running_.begin()->first;
  while (!counted_.empty() && counted_.front().last_release < oldest) {
    --workers_[counted_.front().worker].lead;
    counted_.pop_front();
  }
}

bool DSSP::may_start(WorkerId id, Time now) const {
  const Worker& worker = *workers_.find(id);
  if (worker.lead <= low_) return true;  // If no step runs, all leads are 0.
  const Worker& oldest = *workers_.find(running_.begin()->second);
  if (worker.lead > high_ || !worker.interval || !oldest.interval) return false;
  if (oldest.is_ahead) return now - oldest.released < 2 * *oldest.interval;
  // Is the worker's next push closer to the end of the oldest step than the present moment is?
  return oldest.released + *oldest.interval - now > *worker.interval / 2;
}

std::string DSSP::explain(WorkerId id, Time now) const {
  if (running_.empty()) return "goes on: no other step runs";
  const WorkerId oldest_id = running_.begin()->second;
  const Worker& oldest = *workers_.find(oldest_id);
  const Step lead = workers_.find(id)->lead;
  std::string text = cat(may_start(id, now) ? "goes on" : "waits", ": lead ", lead,
                         " over the step of worker ", oldest_id, ", range ", low_, " to ", high_);
  if (lead <= low_ || lead > high_) return text;
  if (!oldest.interval) return cat(text, "; nothing predicts that step yet");
  const Time end = oldest.released + *oldest.interval;
  return cat(text, "; that step is due at ", fixed(to_seconds(end), 3), " s",
             oldest.is_ahead ? ", and is computed ahead" : "");
}

void DSSP::release_waiting(Decision& decision, Time now) {
  for (const WorkerId id : waiting_) {
    if (may_start(id, now)) decision.release.push_back(id);
  }
  for (const WorkerId id : decision.release) {
    waiting_.erase(id);
    Worker& worker = workers_[id];
    worker.released = now;
    worker.release = ++releases_;
    if (!worker.begun) running_[worker.begun.emplace(releases_)] = id;
  }
}

}  // namespace paceline::sync
