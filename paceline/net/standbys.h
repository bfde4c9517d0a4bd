#pragma once

#include <cstddef>
#include <vector>

#include "paceline/net/route_table.h"

namespace paceline::net {

// TCP and TLS take two round trips, and a worker opens its links only after its script's imports.
// So the gateway dials meanwhile. A *standby* is such a connection, which has no link yet.
//
// Only the first routes that expect links cause a dial. Later links follow their routes at once, so
// a standby would come too late for them.
class Standbys {
 public:
  static constexpr std::size_t kMaxCount = 16;  // Well below Admission::kMaxOfCaller.

  explicit Standbys(GatewayContext& context) : context_(context) {}

  void follow_routes();
  // Returns null if none is connected. The peer may have closed the connection since.
  TlsSocketPtr take(const Routes::Peer& peer);
  void close_all();

 private:
  struct Standby {
    Routes::Peer peer;
    TlsSocketPtr socket;
    bool is_connected = false;
  };
  using StandbyPtr = std::shared_ptr<Standby>;

  static Async<> dial(StandbyPtr standby);

  GatewayContext& context_;
  std::vector<StandbyPtr> standbys_;
  bool has_dialled_ = false;
};

}  // namespace paceline::net
