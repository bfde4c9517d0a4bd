#include "paceline/cluster/eviction.h"

#include <algorithm>

#include "paceline/cluster/hosts.h"

namespace paceline::cluster {

bool may_be_eviction(const RunEnd& signal, const Options& options) {
  return options.is_scheduled && signal.exit_code == ExitCode::Terminated;
}

// Until a resumed run trains, only the first host has its checkpoint.
bool is_stop_by_owner(const RunEnd& signal, const ClusterMap& map, const Options& options) {
  return !may_be_eviction(signal, options) || (options.is_resumed && map.stage == Stage::New);
}

std::optional<RunEnd> find_stop_signal(const ClusterMap& map, Reports& reports,
                                       const Options& options) {
  const auto signal_of = [&](HostId host) {
    const HostReport* const report = reports.of(host);
    return report != nullptr ? report->stop : std::nullopt;
  };
  if (auto first = signal_of(kFirstHost); first && is_stop_by_owner(*first, map, options))
    return first;
  if (!signal_of(map.leader)) return std::nullopt;
  const auto is_evicted = [&](const Host& host) {
    const std::optional<RunEnd> signal = signal_of(host.id);
    return signal && may_be_eviction(*signal, options);
  };
  // A host that has just died is still in the map, and reports no signal. It must not hide the
  // cancellation that several other hosts report. A single evicted host still waits for it.
  const bool may_be_cancelled = std::ranges::count_if(map.hosts, is_evicted) > 1;
  const auto could_go_on = [&](const Host& host) {
    if (host.id == map.leader || !can_take_over(host) || is_evicted(host)) return false;
    return !may_be_cancelled || !reports.has_been_silent(host.id, options.election_timeout);
  };
  return std::ranges::any_of(map.hosts, could_go_on) ? std::nullopt : signal_of(map.leader);
}

}  // namespace paceline::cluster
