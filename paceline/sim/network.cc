#include "paceline/sim/network.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <utility>

#include "paceline/protocol/codec.h"

namespace paceline::sim {
namespace {

// As in net/, the pause between dials doubles. It resets only after a link has stayed up a while.
constexpr Duration kPauseFirst = std::chrono::milliseconds(50);
constexpr Duration kPauseLast = std::chrono::seconds(1);
constexpr std::size_t kFrameBytes = 16;

// Estimates the size of the message on the wire. The result does not depend on whether the
// simulation encodes messages.
std::size_t head_bytes(const protocol::Message& message) {
  if (const auto* decide = std::get_if<protocol::Decide>(&message)) {
    std::size_t pushes = decide->drop.size();
    for (const protocol::Update& update : decide->updates) pushes += update.pushes.size();
    return 8 + 8 * decide->updates.size() + 10 * pushes + 12 * decide->recipients.size();
  }
  return 16;
}

}  // namespace

Network::Network(World& world, Endpoints& endpoints, Topology& topology, const Scenario& scenario)
    : world_(world),
      endpoints_(endpoints),
      topology_(topology),
      scenario_(scenario),
      is_plain_(scenario.network.loss.of == 0 && scenario.network.duplication.of == 0 &&
                scenario.network.reordering.of == 0 && scenario.network.jitter == Duration{} &&
                scenario.losses.empty() && scenario.cuts.empty() && scenario.host_cuts.empty()),
      rng_(Rng(scenario.seed).stream("network")),
      shares_(Rng(scenario.seed).stream("shares")),
      options_{{scenario.network.latency, scenario.network.bytes_per_second,
                scenario.network.upload, scenario.network.uneven}},
      transfers_(world) {
  PACELINE_CHECK(scenario.links.empty() || scenario.hosts.empty(), "hosts have their own links");
  for (const auto& link : scenario_.links) options_.push_back(link.value_or(options_[0]));
  for (const HostSpec& host : scenario_.hosts) options_.push_back(host.link.value_or(options_[0]));
  options_.push_back({});  // These options apply within a machine.
  has_bandwidth_ = std::ranges::any_of(
      options_, [](const LinkOptions& link) { return link.bytes_per_second + link.upload != 0; });
  for (const Cut& cut : scenario_.cuts) {
    if (cut.end > cut.begin) world_.plan(cut.end, [this] { heal(); });
  }
  std::set<Time> ends;
  for (const HostCut& cut : scenario_.host_cuts) ends.insert(cut.end);
  for (const Time end : ends) world_.plan(end, [this] { heal(); });
}

bool Network::is_open(Pid sender, Pid receiver) const {
  if (is_plain_) return true;
  if (!topology_.is_open(topology_.site_of(sender), topology_.site_of(receiver))) return false;
  const NodeId from = topology_.node_of(sender);
  const NodeId to = topology_.node_of(receiver);
  const Time now = world_.now();
  return std::ranges::none_of(scenario_.cuts, [&](const Cut& cut) {
    const bool cuts =
        (cut.from == from && cut.to == to) || (cut.both_ways && cut.from == to && cut.to == from);
    return cuts && cut.begin <= now && now < cut.end;
  });
}

bool Network::is_at_first(NodeId node) const {
  return scenario_.servers_at_first && (node.role != Role::Worker || node.index == 0);
}

std::uint32_t Network::options_between(NodeId a, NodeId b) const {
  if (is_at_first(a) && is_at_first(b)) return static_cast<std::uint32_t>(options_.size() - 1);
  for (const NodeId node : {a, b}) {
    if (node.role == Role::Worker && node.index < scenario_.links.size()) return node.index + 1;
  }
  return 0;
}

// The host with the longer latency decides.
std::uint32_t Network::options_between(Site a, Site b) const {
  if (a == b) return static_cast<std::uint32_t>(options_.size() - 1);
  return 1 + (options_[a + 1].latency > options_[b + 1].latency ? a : b);
}

Duration Network::latency(Site a, Site b) const { return options_[options_between(a, b)].latency; }

// ---- link lookup ----

void Network::process_started(Pid pid, NodeId node, Site site) {
  topology_.add(pid, node, site);
  links_.emplace_back();
}

Network::LinkPointer Network::Peers::find(NodeId node) const {
  if (node.role == Role::Worker)
    return node.index < workers_.size() ? workers_[node.index] : nullptr;
  for (const auto& [peer, link] : others_) {
    if (peer == node) return link;
  }
  return nullptr;
}

void Network::Peers::set(NodeId node, LinkPointer link) {
  if (node.role == Role::Worker) {
    if (node.index >= workers_.size()) workers_.resize(node.index + std::size_t{1});
    workers_[node.index] = std::move(link);
    return;
  }
  std::erase_if(others_, [&](const auto& each) { return each.first == node; });
  if (link) others_.emplace_back(node, std::move(link));
}

std::vector<Network::LinkPointer> Network::Peers::all() const {
  std::map<NodeId, LinkPointer> sorted(others_.begin(), others_.end());
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    if (workers_[w]) sorted[worker_node({w})] = workers_[w];
  }
  std::vector<LinkPointer> links;
  for (auto& [peer, link] : sorted) links.push_back(std::move(link));
  return links;
}

std::vector<Network::LinkPointer> Network::links_up() const {
  std::vector<LinkPointer> links;
  std::set<const Link*> seen;
  for (const Peers& peers : links_) {
    for (const LinkPointer& link : peers.all()) {
      if (seen.insert(link.get()).second) links.push_back(link);
    }
  }
  return links;
}

// ---- making links ----

void Network::connect(Pid pid, NodeId node) {
  Dial& dial = dials_[{pid, node}];
  dial.pause = kPauseFirst;
  if (!link_of(pid, node)) try_soon(pid, node, Duration{});
}

void Network::try_soon(Pid pid, NodeId node, Duration delay) {
  Dial& dial = dials_.at({pid, node});
  if (std::exchange(dial.is_trying, true)) return;
  const auto jitter = rng_.between(0, scenario_.network.jitter.count());
  const Duration latency = options_[options_between(topology_.node_of(pid), node)].latency;
  world_.plan(world_.now() + delay + latency + Duration{jitter},
              [this, pid, node] { try_now(pid, node); });
}

void Network::try_now(Pid pid, NodeId node) {
  const auto found = dials_.find({pid, node});
  if (found == dials_.end() || !endpoints_.is_alive(pid)) return;
  Dial& dial = found->second;
  dial.is_trying = false;
  if (link_of(pid, node)) return;
  const std::optional<Pid> target = topology_.find(pid, node);
  const bool possible = target && endpoints_.answers(*target) && endpoints_.answers(pid) &&
                        is_open(pid, *target) && is_open(*target, pid);
  if (possible) return establish(pid, node, *target);
  try_soon(pid, node, dial.pause);
  dial.pause = std::min(2 * dial.pause, kPauseLast);
}

void Network::try_again(Pid pid, NodeId node) {
  const auto found = dials_.find({pid, node});
  if (found == dials_.end()) return;
  Dial& dial = found->second;
  if (world_.now() - dial.linked_at >= kPauseLast) dial.pause = kPauseFirst;
  try_soon(pid, node, dial.pause);
  dial.pause = std::min(2 * dial.pause, kPauseLast);
}

// The process sees the end at once. Its peer sees it after the earlier messages.
void Network::close(Pid pid, const LinkPointer& link, const std::string& why) {
  const NodeId peer = topology_.node_of(link->ways[link->ways[0].from == pid ? 0 : 1].to);
  links_[pid].set(peer, nullptr);
  endpoints_.deliver(pid, core::PeerDown{peer, why});
  put_end(link, pid);
  try_again(pid, peer);
}

void Network::close_stale_links(Site site) {
  for (Pid pid = 0; pid < links_.size(); ++pid) {
    if (topology_.site_of(pid) != site || !endpoints_.is_alive(pid)) continue;
    for (const LinkPointer& link : links_[pid].all()) {
      const Pid peer = link->ways[link->ways[0].from == pid ? 0 : 1].to;
      if (!topology_.allows(pid, peer)) close(pid, link, "the map has changed");
    }
  }
}

void Network::switch_off(Site site) {
  is_plain_ = false;
  topology_.switch_off(site);
}

void Network::establish(Pid pid, NodeId node, Pid target) {
  const NodeId own = topology_.node_of(pid);
  if (const LinkPointer old = link_of(target, own)) {
    close(target, old, "a newer connection of it came");
  }
  const Time now = world_.now();
  dials_.at({pid, node}).linked_at = now;
  auto link = std::make_shared<Link>();
  link->ways[0] = {.from = pid, .to = target, .last = now};
  link->ways[1] = {.from = target, .to = pid, .last = now};
  link->options = scenario_.hosts.empty()
                      ? options_between(own, node)
                      : options_between(topology_.site_of(pid), topology_.site_of(target));
  links_[pid].set(node, link);
  links_[target].set(own, std::move(link));
  endpoints_.deliver(target, core::PeerUp{own});
  endpoints_.deliver(pid, core::PeerUp{node});
}

// The peer gets the messages already sent, and then sees the link close. The closing process gets
// no event.
void Network::disconnect(Pid pid, NodeId node) {
  dials_.erase({pid, node});
  const LinkPointer link = link_of(pid, node);
  if (!link) return;
  links_[pid].set(node, nullptr);
  put_end(link, pid);
}

void Network::put_end(const LinkPointer& link, Pid from) {
  const int way = link->ways[0].from == from ? 0 : 1;
  if (!link->is_up || std::exchange(link->has_ended[way], true)) return;
  put(link, way, std::make_shared<Packet>(Packet{.is_end = true}));
}

void Network::break_link(NodeId a, NodeId b) {
  for (const LinkPointer& link : links_up()) {
    const NodeId x = topology_.node_of(link->ways[0].from);
    const NodeId y = topology_.node_of(link->ways[0].to);
    if ((x == a && y == b) || (x == b && y == a))
      return take_down(link, "connection reset by peer");
  }
}

void Network::take_down(const LinkPointer& link, const std::string& why) {
  if (!std::exchange(link->is_up, false)) return;
  ++breaks_;
  for (const int way : {0, 1}) {
    const Direction& direction = link->ways[way];
    const Transfers::Id transfer = std::exchange(link->backlogs[way], {}).transfer;
    if (transfer != 0) transfers_.cancel(transfer);
    const NodeId peer = topology_.node_of(direction.to);
    if (link_of(direction.from, peer) == link) links_[direction.from].set(peer, nullptr);
  }
  for (const int way : {0, 1}) {
    const Direction& direction = link->ways[way];
    if (!endpoints_.is_alive(direction.from) || link->has_ended[way]) continue;
    const NodeId peer = topology_.node_of(direction.to);
    try_again(direction.from, peer);
    endpoints_.deliver(direction.from, core::PeerDown{peer, why});
  }
}

void Network::process_ended(Pid pid) {
  topology_.remove(pid);
  dials_.erase(dials_.lower_bound({pid, NodeId{}}), dials_.lower_bound({pid + 1, NodeId{}}));
  for (const LinkPointer& link : links_[pid].all()) put_end(link, pid);
}

// ---- message delivery ----

bool Network::is_lost(const protocol::Message& message) {
  const std::uint32_t type = protocol::type_of(message);
  const std::uint64_t nth = sent_of_type_[type]++;
  const bool picked = std::ranges::any_of(
      scenario_.losses, [&](const Lose& lose) { return lose.type == type && lose.nth == nth; });
  const Ratio& loss = scenario_.network.loss;
  const bool is_drawn = faults_are_on() && rng_.chance(loss.of, loss.in);
  return picked || is_drawn;
}

void Network::send(Pid pid, core::Send& send) {
  const LinkPointer link = link_of(pid, send.to);
  if (!link) return;  // The message is lost, as in net/.
  const int way = link->ways[0].from == pid ? 0 : 1;
  const NodeId from = topology_.node_of(pid);
  if (!is_plain_) {
    if (is_lost(send.message)) {
      ++lost_;
      return;
    }
    const Ratio& duplication = scenario_.network.duplication;
    if (faults_are_on() && rng_.chance(duplication.of, duplication.in)) {
      put(link, way,
          std::make_shared<Packet>(
              Packet{.received = core::Received{from, send.message, send.payload}}));
    }
  }
  put(link, way,
      std::make_shared<Packet>(Packet{
          .received = core::Received{from, std::move(send.message), std::move(send.payload)}}));
}

void Network::put(const LinkPointer& link, int way, PacketPointer packet) {
  if (is_plain_) return launch(link, way, std::move(packet));
  Direction& direction = link->ways[way];
  const bool there = is_open(direction.from, direction.to);
  const bool back = is_open(direction.to, direction.from);
  // If the way back is cut, no acknowledgement arrives, so the sender sees a stuck link.
  if ((!there || !back) && !link->stuck_since) {
    link->stuck_since = world_.now();
    world_.plan(world_.now() + core::kLinkTimeout, [this, link] { watch(link); });
  }
  if (there && link->backlogs[way].waiting.empty()) return launch(link, way, std::move(packet));
  link->backlogs[way].waiting.push_back(std::move(packet));
}

double Network::bytes_of(const Packet& packet) const {
  const auto* received = std::get_if<core::Received>(&packet.received);
  if (packet.is_end || received == nullptr) return static_cast<double>(kFrameBytes);
  return static_cast<double>(kFrameBytes + head_bytes(received->message)) +
         static_cast<double>(size_of(received->payload)) * scenario_.payload_scale;
}

// The processes of a host share its link. Without hosts, a worker has its own link, and the other
// processes have the network's bandwidth, either each for itself or shared on one machine.
Transfers::End Network::end_of(const Link& link, Pid pid, bool is_receiver) const {
  if (link.options == options_.size() - 1) return {};
  if (is_at_first(topology_.node_of(pid))) pid = 0;
  const bool has_hosts = !scenario_.hosts.empty();
  const bool is_worker = topology_.node_of(pid).role == Role::Worker;
  const std::uint32_t wire = has_hosts ? topology_.site_of(pid) : pid;
  const LinkOptions& options = options_[has_hosts ? wire + 1 : is_worker ? link.options : 0];
  const bool is_upload = !is_receiver && options.upload != 0;
  const std::uint64_t rate = is_upload ? options.upload : options.bytes_per_second;
  const auto [factor, from, until] = options.slow;
  const bool is_slow = from <= world_.now() && world_.now() < until;
  return {2 * wire + (is_receiver ? 1 : 0), static_cast<double>(rate) / (is_slow ? factor : 1)};
}

// Payloads share the bandwidth. A message without a payload is small and does not wait for other
// links. On one link, all messages keep their order.
void Network::launch(const LinkPointer& link, int way, PacketPointer packet) {
  if (!has_bandwidth_) return depart(link, way, std::move(packet), {});
  Direction& direction = link->ways[way];
  if (link->backlogs[way].transfer != 0)
    return link->backlogs[way].behind.push_back(std::move(packet));
  const Transfers::End from = end_of(*link, direction.from, false);
  const Transfers::End to = end_of(*link, direction.to, true);
  const double bytes = bytes_of(*packet);
  const auto* received = std::get_if<core::Received>(&packet->received);
  if (received == nullptr || !received->payload || from.rate + to.rate == 0) {
    double seconds = 0;
    for (const Transfers::End& end : {from, to}) {
      if (end.rate > 0) seconds = std::max(seconds, bytes / end.rate);
    }
    return depart(link, way, std::move(packet), from_seconds(seconds));
  }
  const double weight = std::exp(options_[link->options].uneven * (2 * shares_.unit() - 1));
  link->backlogs[way].transfer =
      transfers_.begin(from, to, bytes, weight, [this, link, way, packet] {
        Backlog& free = link->backlogs[way];
        free.transfer = 0;
        depart(link, way, packet, {});
        while (free.transfer == 0 && !free.behind.empty()) {
          PacketPointer next = std::move(free.behind.front());
          free.behind.pop_front();
          launch(link, way, std::move(next));
        }
      });
}

// `takes` is the time until the packet's last byte has left.
void Network::depart(const LinkPointer& link, int way, PacketPointer packet, Duration takes) {
  const NetworkOptions& options = scenario_.network;
  Direction& direction = link->ways[way];
  Time at = world_.now() + takes + options_[link->options].latency;
  if (!is_plain_) at += Duration{rng_.between(0, options.jitter.count())};
  const bool is_late = !is_plain_ && !packet->is_end && faults_are_on() &&
                       rng_.chance(options.reordering.of, options.reordering.in);
  if (is_late) {
    at += Duration{rng_.between(0, options.reordering_delay.count())};
  } else {
    at = direction.last = std::max(at, direction.last);
  }
  world_.plan(at, [this, link, way, packet = std::move(packet)] { arrive(link, way, *packet); });
}

void Network::arrive(const LinkPointer& link, int way, Packet& packet) {
  if (!link->is_up) return;
  const Pid to = link->ways[way].to;
  if (packet.is_end) {
    take_down(link, "the other side closed it");
  } else if (endpoints_.is_alive(to) && !link->has_ended[1 - way]) {
    const Site from = topology_.site_of(link->ways[way].from);
    if (from != topology_.site_of(to)) on_traffic(from, topology_.site_of(to));
    endpoints_.receive(to, packet.received);
  }
}

// ---- cuts ----

void Network::watch(const LinkPointer& link) {
  if (!link->is_up || !link->stuck_since) return;
  const Time due = *link->stuck_since + core::kLinkTimeout;
  if (world_.now() < due) return world_.plan(due, [this, link] { watch(link); });
  take_down(link, "nothing got through for 15 s");
}

void Network::heal() {
  for (const LinkPointer& link : links_up()) {
    bool all_open = true;
    for (const int way : {0, 1}) {
      Direction& direction = link->ways[way];
      if (!is_open(direction.from, direction.to)) {
        all_open = false;
        continue;
      }
      for (PacketPointer& packet : std::exchange(link->backlogs[way].waiting, {})) {
        launch(link, way, std::move(packet));
      }
    }
    if (all_open) link->stuck_since.reset();
  }
}

}  // namespace paceline::sim
