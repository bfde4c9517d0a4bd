#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/core/io.h"
#include "paceline/sim/scenario.h"
#include "paceline/sim/transfers.h"
#include "paceline/sim/world.h"

namespace paceline::sim {

// A process of the simulated cluster; a restarted one is another.
using Pid = std::uint32_t;

// What the network needs to know of the processes, and what it tells them.
class Host {
 public:
  virtual ~Host() = default;
  virtual NodeId node_of(Pid pid) const = 0;
  virtual bool is_alive(Pid pid) const = 0;
  virtual bool answers(Pid pid) const = 0;  // alive and not paused
  virtual std::optional<Pid> at(const std::string& address) const = 0;
  virtual void deliver(Pid pid, core::Input input) = 0;
  virtual void receive(Pid pid, core::Input& received) = 0;  // what a link carried
  virtual void fail(const std::string& what) = 0;
};

// Links as net/ makes them (core/io.h): in order, broken when they cannot carry what there is for
// core::kLinkTimeout, made again by the side that gave Connect.
//
// Cost of a message: O(log peers), and its place in the World.
class Network {
 public:
  // All outlive the network. encodes: every message goes through its wire encoding.
  Network(World& world, Host& host, const Scenario& scenario, bool encodes);

  void process_started(Pid pid);  // in the order of their pids
  void connect(Pid pid, NodeId node, const std::string& address);
  void disconnect(Pid pid, NodeId node);
  void send(Pid pid, core::Send& send);  // leaves it empty
  void process_ended(Pid pid);           // what it sent before still arrives
  void break_link(NodeId a, NodeId b);

  std::uint64_t lost() const { return lost_; }
  std::uint64_t breaks() const { return breaks_; }

 private:
  struct Packet {
    bool is_end = false;   // the sender's process is gone
    core::Input received;  // a core::Received
  };
  using PacketPointer = std::shared_ptr<Packet>;
  struct Direction {
    Pid from = 0;
    Pid to = 0;
    Time last{};                         // when the last packet in order arrives
    bool has_ended = false;              // whoever sends on it has closed it
    std::vector<PacketPointer> waiting;  // for a cut to heal
    Transfers::Id transfer = 0;          // of the payload on its way; 0: none
    std::deque<PacketPointer> behind;    // that one, in order
  };
  struct Link {
    Direction ways[2];  // the first from whoever dialled
    std::optional<Time> stuck_since;
    std::uint32_t options = 0;  // its place in options_
    bool is_sure = false;       // on one host: nothing is lost or late
    bool is_up = true;
  };
  using LinkPointer = std::shared_ptr<Link>;
  struct Dial {
    std::string address;
    Duration pause{};
    Time linked_at{};
    bool is_trying = false;
  };

  bool is_open(NodeId from, NodeId to) const;
  bool is_at_first(NodeId node) const;
  std::uint32_t options_between(NodeId a, NodeId b) const;

  LinkPointer link_of(Pid pid, NodeId node) const;  // null: none is up
  std::vector<LinkPointer> links_up() const;

  void try_soon(Pid pid, NodeId node, Duration delay);
  void try_again(Pid pid, NodeId node);
  void try_now(Pid pid, NodeId node);
  void establish(Pid pid, NodeId node, Pid target);
  bool is_lost(const protocol::Message& message);
  void put_end(const LinkPointer& link, Pid from);
  void put(const LinkPointer& link, int way, PacketPointer packet);
  void launch(const LinkPointer& link, int way, PacketPointer packet);
  void depart(const LinkPointer& link, int way, PacketPointer packet, Duration takes);
  Transfers::End end_of(const Link& link, Pid pid, bool is_receiver) const;
  double bytes_of(const Packet& packet) const;
  void arrive(const LinkPointer& link, int way, Packet& packet);
  void watch(const LinkPointer& link);
  void heal();
  void take_down(const LinkPointer& link, const std::string& why);
  bool faults_are_on() const { return world_.now() < scenario_.calm_from; }

  World& world_;
  Host& host_;
  const Scenario& scenario_;
  bool encodes_;
  bool is_plain_;  // nothing is lost, sent twice, late or cut
  Rng rng_;
  Rng shares_;                                        // of the bandwidth
  std::vector<std::map<NodeId, LinkPointer>> links_;  // [pid], by who is at the other end
  std::vector<LinkOptions> options_;  // the network's, then [workers], then within a machine
  bool has_bandwidth_;                // any of them
  Transfers transfers_;
  std::map<std::pair<Pid, NodeId>, Dial> dials_;
  std::map<std::uint32_t, std::uint64_t> sent_of_type_;

  std::uint64_t lost_ = 0;
  std::uint64_t breaks_ = 0;
};

}  // namespace paceline::sim
