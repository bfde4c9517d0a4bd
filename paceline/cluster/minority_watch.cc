#include "paceline/cluster/minority_watch.h"

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {

void MinorityWatch::advance() {
  const Time now = parts_.turn.now;
  if (consensus_.is_leader() ? now < consensus_.lease() : consensus_.leader(now).has_value()) {
    alone_since_.reset();
    return outage_.reset();
  }
  alone_since_ = alone_since_.value_or(now);
  if (!has_been_alone(parts_.options.lost_after)) return;
  std::vector<HostId> silent;
  for (const Host& host : consensus_.latest().hosts) {
    if (!hears(host.id)) silent.push_back(host.id);
  }
  if (!outage_ || outage_->silent != silent) outage_ = {silent, cause(silent), advice()};
}

bool MinorityWatch::hears(HostId host) const {
  return consensus_.silence(parts_.turn.now, host) < parts_.options.election_timeout;
}

// A partitioned run waits no longer for its majority than for a lost partition.
MinorityWatch::Timeout MinorityWatch::timeout() const {
  const Options& options = parts_.options;
  if (consensus_.latest().has_partitions && options.join_timeout < options.minority_timeout)
    return {options.join_timeout, "cluster.join_timeout"};
  return {options.minority_timeout, "cluster.minority_timeout"};
}

std::optional<Error> MinorityWatch::timeout_error() {
  if (!outage_ || !has_been_alone(timeout().length)) return std::nullopt;
  const double seconds = to_seconds(parts_.turn.now - *alone_since_);
  return Error{Code::Unavailable,
               cat("this machine gives up after ", fixed(seconds, 0), " s: ", outage_->cause),
               cat("raise ", timeout().key, " to wait longer")};
}

std::string MinorityWatch::cause(const std::vector<HostId>& silent) const {
  constexpr std::size_t kMaxNamed = 8;
  const ClusterMap& map = consensus_.latest();
  std::vector<std::string> names;
  for (const HostId id : silent) {
    if (map.find(id)->votes) names.push_back(name_of(map, id));
  }
  const std::string self = map.find(parts_.self)->offer.name;
  if (names.empty()) return cat(self, " finds no machine that can lead the run");
  return cat(self, " cannot reach a majority of the run's machines: ", join_first(names, kMaxNamed),
             names.size() == 1 ? " does" : " do", " not answer");
}

std::string MinorityWatch::advice() const {
  const auto [length, key] = timeout();
  return cat("This machine saves its model, and waits up to ", to_seconds(length), " s (", key,
             "). The others may train on without it",
             parts_.options.is_scheduled
                 ? ""
                 : ". If they have restarted or are gone, press Ctrl+C, and resume the run");
}

}  // namespace paceline::cluster
