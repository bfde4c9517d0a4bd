#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include <boost/asio/ip/address.hpp>

#include "paceline/net/asio.h"
#include "paceline/net/route_table.h"

namespace paceline::net {

// A visit is a connection that the gateway has accepted. It ends when it becomes a link.
struct Visit {
  TlsSocketPtr socket;
  asio::ip::address from;
  Proof proof = {};
  bool is_served = false;  // The gateway may have bytes for it.
};
using VisitPtr = std::shared_ptr<Visit>;

// Bounds the visits, so that a flood takes little memory and keeps nobody else out.
class Admission {
 public:
  static constexpr std::size_t kMaxStrangers = 256;  // Connections that have proven nothing yet.
  static constexpr std::size_t kMaxGuests = 256;
  // Limit for one key, or for the guests of one source. A source is an IPv4 address or an IPv6 /64.
  static constexpr std::size_t kMaxOfCaller = 64;

  explicit Admission(GatewayContext& context) : context_(context) {}

  // If there are too many strangers, this closes the oldest one of the source that has the most.
  void add_stranger(const VisitPtr& visit);
  // The stranger has a valid proof now. Returns false if that caller has too many visits.
  bool admit(const VisitPtr& visit);
  // Ends each visit whose proof the routes no longer accept.
  void follow_routes();
  // Closes all visits but those that are served.
  void finish();

 private:
  using Visits = std::vector<std::weak_ptr<Visit>>;  // The oldest comes first.

  void evict();

  GatewayContext& context_;
  Visits strangers_;
  std::map<std::string, Visits> admitted_;  // The guests have the empty key.
  std::uint64_t evicted_ = 0;
  std::uint64_t next_warning_ = 1;
};

// Returns the IPv4 address that a port at "::" shows as an IPv6 address, or else its argument.
asio::ip::address without_mapping(const asio::ip::address& address);

}  // namespace paceline::net
