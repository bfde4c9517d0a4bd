#include "paceline/parameter_server/coordinator/guard/synchronous_rounds.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {

// A new worker has no claim to the time before it came.
sync::Decision SynchronousRounds::joined(WorkerId worker, Time now) {
  const auto least = std::ranges::min_element(busy_, {}, &decltype(busy_)::value_type::second);
  const Duration busy = least == busy_.end() ? Duration{} : least->second;
  busy_[worker] = busy;
  waiting_.insert(worker);
  return advance(cat("worker ", worker, " joins"), now);
}

sync::Decision SynchronousRounds::pushed(const PushId& push, Time now) {
  busy_[push.worker] += now - computing_.extract(push.worker).mapped();
  done_.insert(push.worker);
  pushes_.push_back(push);
  return advance(cat("worker ", push.worker, " pushed"), now);
}

sync::Decision SynchronousRounds::left(WorkerId worker, Time now) {
  computing_.erase(worker);
  waiting_.erase(worker);
  done_.erase(worker);
  busy_.erase(worker);
  return advance(cat("worker ", worker, " left"), now);
}

sync::Decision SynchronousRounds::advance(std::string reason, Time now) {
  sync::Decision decision{.reason = std::move(reason)};
  if (computing_.empty() && !pushes_.empty()) {
    decision.reason += cat("; synchronous round ", superstep_++, " ends");
    std::ranges::sort(pushes_);
    decision.apply.push_back({std::exchange(pushes_, {})});
    waiting_.merge(done_);
  }
  const std::uint64_t places = width_ - computing_.size() - pushes_.size();
  decision.release.assign(waiting_.begin(), waiting_.end());
  std::ranges::sort(decision.release, {}, [&](WorkerId id) { return std::pair(busy_.at(id), id); });
  decision.release.resize(std::min<std::uint64_t>(places, decision.release.size()));
  for (const WorkerId worker : decision.release) {
    waiting_.erase(worker);
    computing_[worker] = now;
  }
  return decision;
}

}  // namespace paceline::parameter_server
