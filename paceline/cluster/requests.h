#pragma once

#include <optional>
#include <vector>

#include "paceline/cluster/parts.h"

namespace paceline::cluster {

// Requests holds what people and new hosts have asked, until the committed map shows the result.
//
// Invariant: each request gets exactly one Reply, within three election timeouts.
class Requests {
 public:
  explicit Requests(Parts parts) : parts_(parts) {}

  void add(const Asked& asked);
  // The leader makes the changes that the requests ask for.
  void apply(ClusterMap& map);
  // Answers the requests that are done, too old, or meant for another leader.
  void answer(const ClusterMap& map, std::optional<HostId> leader);
  void refuse_all(const Error& error);

 private:
  struct Open {
    Asked asked;
    Time since{};
    std::optional<HostId> removed = {};  // The host that a Remove names.
    std::string token = {};              // The committed token before the request was applied.
    std::optional<Error> error = {};
    bool is_applied = false;
  };

  Status apply(ClusterMap& map, Open& open, const Admit& admit) const;
  Status apply(ClusterMap& map, Open& open, const StopRun& stop) const;
  Status apply(ClusterMap& map, Open& open, const core::SaveNow& save) const;
  Status apply(ClusterMap& map, Open& open, const Remove& remove) const;
  Status apply(ClusterMap& map, Open& open, const Revoke&) const;
  static bool is_done(const ClusterMap& map, const Open& open);
  std::optional<Reply> reply_to(const ClusterMap& map, std::optional<HostId> leader,
                                const Open& open) const;

  Parts parts_;
  std::vector<Open> open_;
};

}  // namespace paceline::cluster
