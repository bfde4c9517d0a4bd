#include "paceline/lockstep/planner/backends.h"

#include <algorithm>
#include <set>

namespace paceline::lockstep {

std::string Backends::of(const std::vector<WorkerId>& members) const {
  const auto is_known = [&](WorkerId worker) { return placements.contains(worker); };
  if (members.size() < 2 || !std::ranges::all_of(members, is_known)) return "";
  const protocol::Placement& first = placements.at(members.front());
  bool is_on_loopback = true;
  std::set<std::string_view> devices;
  for (const WorkerId worker : members) {
    const protocol::Placement& own = placements.at(worker);
    is_on_loopback &= own.machine == first.machine;
    if (!own.backend.empty() && own.backend == first.backend) devices.insert(own.device);
  }
  const bool has_own_devices = devices.size() == members.size();
  if (!is_asked_for && !(is_on_loopback && has_own_devices)) return "";
  return has_own_devices ? first.backend : "Gloo";
}

}  // namespace paceline::lockstep
