#pragma once

#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "paceline/net/gateway.h"
#include "paceline/net/tls_socket.h"

namespace paceline::net {

// Routes with indexes. A table without routes knows nobody.
class RouteTable {
 public:
  void set(Routes routes) {
    routes_ = std::move(routes);
    by_id_.clear();
    by_key_.clear();
    for (const Routes::Peer& peer : routes_.peers) {
      if (peer.key.empty()) continue;
      by_key_.emplace(peer.key, peer.id);
      if (peer.id != routes_.self) by_id_.emplace(peer.id, peer);
    }
    is_set_ = true;
  }

  bool is_set() const { return is_set_; }
  HostId self() const { return routes_.self; }
  // The reference stays valid, and follows later routes.
  const std::string& token() const { return routes_.token; }

  const std::vector<HostId>& expected_links() const { return routes_.expected_links; }

  // Returns null for an unknown host, and for the local host.
  const Routes::Peer* find(HostId id) const {
    const auto found = by_id_.find(id);
    return found == by_id_.end() ? nullptr : &found->second;
  }
  bool has(const Routes::Peer& peer) const {
    const Routes::Peer* const known = find(peer.id);
    return known != nullptr && known->key == peer.key;
  }
  std::optional<HostId> host_of(NodeId node) const {
    return routes_.host_of ? routes_.host_of(node) : std::nullopt;
  }

  // Returns null if the proof is worth nothing here. The caller's address is left empty.
  std::optional<Caller> identify(const Proof& proof) const {
    if (!proof.token.empty() && proof.token == routes_.token) {
      return Caller{Caller::Kind::Guest, 0, {}, proof.token};
    }
    if (proof.key.empty()) return std::nullopt;
    if (proof.key == routes_.owner_key) return Caller{Caller::Kind::Owner, 0, {}};
    const auto found = by_key_.find(proof.key);
    if (found == by_key_.end()) return std::nullopt;
    return Caller{Caller::Kind::Host, found->second, {}};
  }

 private:
  Routes routes_;
  std::map<HostId, Routes::Peer> by_id_;
  std::map<std::string, HostId> by_key_;
  bool is_set_ = false;
};

// The parts of a gateway share this. Only the gateway's thread uses it.
struct GatewayContext {
  Executor executor;
  GatewayOptions options;
  TlsSetup tls;
  RouteTable routes = {};

  TlsSocketPtr make_socket() const {
    return std::make_shared<TlsSocket>(executor, tls, options.link_timeout);
  }
  void warn(const std::string& text) const {
    if (options.on_warning) options.on_warning(text);
  }
};

// Time limit for a new connection to say who it is, and again for a client to say what it wants.
inline constexpr Duration kOpeningTimeout = std::chrono::seconds(5);
// Time for which a host's connection may wait for its first packet (standbys.h).
inline constexpr Duration kStandbyTimeout = std::chrono::minutes(5);
// Time limit for a closing connection to send its last bytes.
inline constexpr Duration kClosingTimeout = std::chrono::seconds(2);

}  // namespace paceline::net
