#include "paceline/net/standbys.h"

#include <algorithm>
#include <memory>
#include <utility>

namespace paceline::net {

void Standbys::follow_routes() {
  const RouteTable& routes = context_.routes;
  for (const StandbyPtr& standby : standbys_) {
    if (!routes.has(standby->peer)) standby->socket->close();
  }
  if (has_dialled_) return;
  for (const HostId host : routes.expected_links()) {
    has_dialled_ = true;
    const Routes::Peer* const peer = routes.find(host);
    if (peer == nullptr || peer->address.empty() || standbys_.size() == kMaxCount) continue;
    standbys_.push_back(std::make_shared<Standby>(Standby{*peer, context_.make_socket()}));
    spawn(context_.executor, dial(standbys_.back()));
  }
}

Async<> Standbys::dial(StandbyPtr standby) {
  standby->socket->deadline().set(kStandbyTimeout);
  const Proof wanted{.key = standby->peer.key, .token = {}};
  const Status connected = co_await standby->socket->connect(standby->peer.address, wanted);
  standby->is_connected = connected.has_value();
  if (!connected) standby->socket->close();
}

TlsSocketPtr Standbys::take(const Routes::Peer& peer) {
  std::erase_if(standbys_, [](const StandbyPtr& standby) { return standby->socket->is_closed(); });
  const auto found = std::ranges::find_if(standbys_, [&](const StandbyPtr& standby) {
    return standby->is_connected && standby->peer.id == peer.id &&
           standby->peer.address == peer.address;
  });
  if (found == standbys_.end()) return nullptr;
  TlsSocketPtr socket = (*found)->socket;
  standbys_.erase(found);
  return socket;
}

void Standbys::close_all() {
  has_dialled_ = true;
  for (const StandbyPtr& standby : std::exchange(standbys_, {})) standby->socket->close();
}

}  // namespace paceline::net
