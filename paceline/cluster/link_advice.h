#pragma once

#include <cstdint>
#include <map>
#include <optional>

#include "paceline/cluster/parts.h"

namespace paceline::cluster {

// LinkAdvice tells the user once if the links of the servers' hosts limit the run, and more hosts
// could share that traffic. The sign is that all other hosts wait much, while their pushes and
// pulls together fill those links. It takes the fastest link of any host for theirs.
class LinkAdvice {
 public:
  explicit LinkAdvice(Parts parts) : parts_(parts) {}

  // `stats` are those of this host's coordinator, or null.
  void advance(const ClusterMap& map, const core::RunStats* stats);

 private:
  // Totals over the workers of the hosts without servers.
  struct Traffic {
    Time at{};
    double pushed = 0;  // bytes
    double pulled = 0;
    std::map<std::uint32_t, Duration> busy = {};  // By rank.
  };
  Traffic measure(const ClusterMap& map, const core::RunStats& stats) const;
  void judge(const ClusterMap& map, const Traffic& before, const Traffic& after,
             bool is_partitioned);

  Parts parts_;
  std::optional<Traffic> last_;
  bool has_advised_ = false;
};

}  // namespace paceline::cluster
