#pragma once

#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/core/io.h"
#include "paceline/sim/scenario.h"
#include "paceline/sim/topology.h"
#include "paceline/sim/transfers.h"
#include "paceline/sim/world.h"

namespace paceline::sim {

// The network reaches the processes through this interface.
class Endpoints {
 public:
  virtual ~Endpoints() = default;
  virtual bool is_alive(Pid pid) const = 0;
  virtual bool answers(Pid pid) const = 0;  // It is alive and not paused.
  virtual void deliver(Pid pid, core::Input input) = 0;
  virtual void receive(Pid pid, core::Input& received) = 0;  // Delivers what a link has carried.
};

// The Network gives links as net/ does (core/io.h). A link keeps its order. It breaks when it has
// carried nothing for core::kLinkTimeout, and the side that gave Connect then makes it again.
class Network {
 public:
  // The arguments outlive the network.
  Network(World& world, Endpoints& endpoints, Topology& topology, const Scenario& scenario);

  void process_started(Pid pid, NodeId node, Site site);  // Pids count from 0.
  void connect(Pid pid, NodeId node);
  void disconnect(Pid pid, NodeId node);
  void send(Pid pid, core::Send& send);  // Moves from `send`.
  void process_ended(Pid pid);           // Its earlier messages still arrive.
  void break_link(NodeId a, NodeId b);
  void switch_off(Site site);
  void close_stale_links(Site site);  // The gateway of that host has new routes.

  Duration latency(Site a, Site b) const;
  std::function<void(Site from, Site to)> on_traffic;  // A message has crossed between two hosts.

  std::uint64_t lost() const { return lost_; }
  std::uint64_t breaks() const { return breaks_; }

 private:
  struct Packet {
    bool is_end = false;   // The sender has closed the link.
    core::Input received;  // A core::Received.
  };
  using PacketPointer = std::shared_ptr<Packet>;
  struct Direction {
    Pid from = 0;
    Pid to = 0;
    Time last{};  // Arrival time of the last packet that keeps its order.
  };
  // Packets wait here only on a network with cuts or a bandwidth.
  struct Backlog {
    std::vector<PacketPointer> waiting;  // Packets that wait for a cut to heal.
    Transfers::Id transfer = 0;          // the payload in transit; 0: none
    std::list<PacketPointer> behind;     // Packets that wait for that payload, in order.
  };
  // The fields that every message needs come first. Way 0 starts at the side that dialled.
  struct Link {
    Direction ways[2];
    std::uint32_t options = 0;  // An index into options_.
    bool is_up = true;
    bool has_ended[2] = {};  // The sender of this way has closed it.
    std::optional<Time> stuck_since;
    Backlog backlogs[2];
  };
  using LinkPointer = std::shared_ptr<Link>;
  // A process finds each of its links in O(1), although a server has one for every worker.
  class Peers {
   public:
    LinkPointer find(NodeId node) const;
    void set(NodeId node, LinkPointer link);  // Null removes the link.
    std::vector<LinkPointer> all() const;     // In the order of their peers.

   private:
    std::vector<std::pair<NodeId, LinkPointer>> others_;
    std::vector<LinkPointer> workers_;
  };
  struct Dial {
    Duration pause{};
    Time linked_at{};
    bool is_trying = false;
  };

  bool is_open(Pid from, Pid to) const;
  bool is_at_first(NodeId node) const;
  std::uint32_t options_between(NodeId a, NodeId b) const;
  std::uint32_t options_between(Site a, Site b) const;

  LinkPointer link_of(Pid pid, NodeId node) const { return links_[pid].find(node); }
  std::vector<LinkPointer> links_up() const;

  void try_soon(Pid pid, NodeId node, Duration delay);
  void try_again(Pid pid, NodeId node);
  void try_now(Pid pid, NodeId node);
  void close(Pid pid, const LinkPointer& link, const std::string& why);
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
  Endpoints& endpoints_;
  Topology& topology_;
  const Scenario& scenario_;
  bool is_plain_;  // No message is lost, repeated, late or cut off.
  Rng rng_;
  Rng shares_;                        // For the weights of transfers.
  std::vector<Peers> links_;          // One entry for each process.
  std::vector<LinkOptions> options_;  // The network's, each worker's or host's, and the local ones.
  bool has_bandwidth_;                // Some link has a bandwidth limit.
  Transfers transfers_;
  std::map<std::pair<Pid, NodeId>, Dial> dials_;
  std::map<std::uint32_t, std::uint64_t> sent_of_type_;

  std::uint64_t lost_ = 0;
  std::uint64_t breaks_ = 0;
};

}  // namespace paceline::sim
