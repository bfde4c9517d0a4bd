#include "paceline/sync/transcript.h"

#include <algorithm>
#include <vector>

#include "paceline/base/text.h"

namespace paceline::sync {
namespace {

constexpr std::size_t kArrowColumn = 32;

std::string shown(const PushId& push) {
  const std::string incarnation = push.incarnation == 1 ? "" : cat("/", push.incarnation);
  return cat(push.worker, "#", push.step, incarnation);
}

std::string shown(const Joined& joined) { return cat("join ", joined.worker); }
std::string shown(const Left& left) {
  return cat(left.may_return ? "away " : "leave ", left.worker);
}
std::string shown(const Resumed& resumed) { return cat("resume ", resumed.superstep); }
std::string shown(const Pushed& pushed) {
  const PushId& push = pushed.push;
  const std::string incarnation =
      push.incarnation == 1 ? "" : cat(" incarnation=", push.incarnation);
  return cat("push ", push.worker, " step=", push.step, incarnation);
}

}  // namespace

std::string to_string(const Event& event) {
  std::string text = std::visit([](const auto& what) { return shown(what); }, event.what);
  // Dividing by 1e9 gives 5.01, where multiplying by 1e-9 gives 5.010000000000001.
  const double seconds = static_cast<double>(event.now.count()) / 1e9;
  if (event.now != Time{}) text += cat(" at=", to_text(seconds));
  return text;
}

std::string to_string(const Decision& decision) {
  std::vector<std::string> parts;
  for (const Apply& apply : decision.apply) {
    const auto show = [](const PushId& push) { return shown(push); };
    parts.push_back(cat("apply ", join_each(apply.pushes, "+", show)));
  }
  for (const PushId& push : decision.drop) parts.push_back(cat("drop ", shown(push)));
  const auto add_workers = [&](std::string what, const std::vector<WorkerId>& workers) {
    if (workers.empty()) return;
    for (const WorkerId worker : workers) what += cat(" ", worker);
    parts.push_back(std::move(what));
  };
  add_workers("cancel", decision.cancel);
  add_workers("release", decision.release);
  return parts.empty() ? "-" : join(parts, "; ");
}

std::string exchange_text(std::string event, const Decision& decision) {
  event.resize(std::max(event.size() + 1, kArrowColumn), ' ');
  std::string text = cat(event, "-> ", to_string(decision), "\n");
  if (!decision.reason.empty()) text += cat("    ", decision.reason, "\n");
  return text;
}

}  // namespace paceline::sync
