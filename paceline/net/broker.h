#pragma once

#include <map>
#include <memory>
#include <string>
#include <utility>

#include "paceline/net/route_table.h"
#include "paceline/net/standbys.h"
#include "paceline/protocol/handshake.h"

namespace paceline::net {

// All processes of a run share one secret, so the secret does not show which host a process is on.
// Without a further check, any host could pose as the coordinator, and a replaced server could go
// on talking. So both gateways compare each link with the map.
//
// The broker opens links between the processes of this host and those of other hosts. It checks a
// link's hello, and then passes the TCP socket to the process (handover.h). It keeps a descriptor,
// with which it can cut the link. Invariants:
//   (1) by the present routes, one node of each link belongs here, and the other one belongs to the
//       host whose key the connection has proven;
//   (2) two nodes have one link in each direction, so the map bounds the number of links;
//   (3) a link ends with its process, even if a forked process has its sockets.
class Broker {
 public:
  explicit Broker(GatewayContext& context) : context_(context) {}

  // A process of this host has connected.
  Async<> serve_process(Socket socket);
  // Another host has sent this hello. The coroutine ends once the link stands or has failed.
  Async<> serve_host(Routes::Peer peer, TlsSocketPtr socket, std::string hello);
  // Closes each link that the routes no longer allow.
  void follow_routes();
  // Closes the links that do not stand yet. The others end with their processes.
  void finish();

 private:
  struct Link;
  using LinkPtr = std::shared_ptr<Link>;

  bool allows(const Link& link) const;
  void enter(const LinkPtr& link, const protocol::LinkEnds& ends);
  static Async<bool> offer(LinkPtr link, std::string hello);
  Async<bool> reach_process(LinkPtr link);
  void hand_over(const LinkPtr& link, const std::string& hello);
  Async<> attend(LinkPtr link);
  static Async<> watch_process(LinkPtr link);
  void note_traffic(HostId from);

  GatewayContext& context_;
  Standbys standbys_{context_};
  std::map<std::pair<NodeId, NodeId>, std::weak_ptr<Link>> links_;  // The dialler comes first.
  std::map<HostId, Steady::time_point> traffic_told_at_;
  bool is_finishing_ = false;
};

}  // namespace paceline::net
