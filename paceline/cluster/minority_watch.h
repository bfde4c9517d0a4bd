#pragma once

#include <optional>
#include <string>
#include <vector>

#include "paceline/cluster/consensus.h"
#include "paceline/cluster/parts.h"

// A host without a majority cannot tell whether the others are dead, or train on without it. So it
// can only say what it knows, save what it has, and wait. It admits nobody, because a host that has
// restarted has forgotten its votes (ADR 18).
namespace paceline::cluster {

// MinorityWatch measures how long this host has had no leader with a lease. After `lost_after` that
// is no longer an election, and the watch describes the outage. Ending acts on it.
class MinorityWatch {
 public:
  MinorityWatch(Parts parts, const Consensus& consensus) : parts_(parts), consensus_(consensus) {}

  void advance();

  bool is_alone() const { return alone_since_.has_value(); }
  bool has_been_alone(Duration time) {
    return is_alone() && parts_.turn.has_come(*alone_since_ + time);
  }
  bool hears(HostId host) const;
  const std::optional<Outage>& outage() const { return outage_; }
  // Returns why this host gives up, once the outage has lasted too long.
  std::optional<Error> timeout_error();

 private:
  struct Timeout {
    Duration length;
    const char* key;  // Of the configuration.
  };
  Timeout timeout() const;
  std::string cause(const std::vector<HostId>& silent) const;
  std::string advice() const;

  Parts parts_;
  const Consensus& consensus_;
  std::optional<Time> alone_since_;
  std::optional<Outage> outage_;
};

}  // namespace paceline::cluster
