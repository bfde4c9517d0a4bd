// How long does one exchange take on 16 to 1,000 hosts?
//
//   cmake --build --preset release --target exchange_table
//   build/release/bin/exchange_table [HOSTS...]
//
// The program runs the real choice of slices, encoders and aggregators on virtual time. Each host
// has one worker and one aggregator. The model has 25 million parameters, and each link carries
// 1 Gbit/s in each direction with a round trip of 1 ms. Computing takes no time.
// The whole table needs about 90 s and 0.5 GB.
//
// The simulator's usual network shares the bandwidth anew after each message, which is too slow for
// a million links. Here a host sends one message at a time, to its peers in turn. The switch queues
// what the receiver's link cannot carry yet.

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <list>
#include <map>
#include <vector>

#include "paceline/core/lockstep/aggregator.h"
#include "paceline/core/lockstep/spread.h"
#include "paceline/sim/world.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::uint64_t kParameters = 25'000'000;
constexpr double kRate = 125e6;       // bytes a second
constexpr double kRoundTrip = 1e-3;   // seconds
constexpr double kMessageBytes = 64;  // without its payload

Layout layout_of(std::uint64_t floats) {
  const Tensor tensors[] = {{.name = "weights", .shape = {floats}}};
  return Layout(tensors);
}

// The values do not matter, so each piece has one float, and all pieces share it.
class OneFloat final : public BufferPool {
 public:
  OneFloat() { floats(buffer_)[0] = 0; }
  MutablePayload take(std::size_t) override { return buffer_; }

 private:
  MutablePayload buffer_ = HeapPool().take(sizeof(float));
};

class Cluster {
 public:
  Cluster(std::uint32_t count, const Spread& spread)
      : real_(layout_of(kParameters).sliced(spread.slicing).value()),
        assign_{.round = 1, .slicing = spread.slicing, .route = {0, count, spread.owners}} {
    const Layout small = layout_of(std::max(real_.pieces(), 3U) - 2).sliced(spread.slicing).value();
    for (std::uint32_t h = 0; h < count; ++h) {
      Host& host = hosts_.emplace_back(assign_, small, pool_);
      host.turn = h;
      act(h, [&] { host.links.keep({spread.owners.begin(), spread.owners.end()}); });
      for (const NodeId owner : spread.owners) host.links.on_up(owner);
    }
  }

  // Returns the seconds until the last worker has the Commit.
  double exchange() {
    const std::vector<float> vector(real_.pieces());
    for (std::uint32_t h = 0; h < hosts_.size(); ++h) {
      act(h, [&] { hosts_[h].encoder.ready(vector, 0, 1, hosts_[h].out); });
    }
    while (!world_.is_empty()) world_.run_next();
    PACELINE_CHECK(gathered_ == hosts_.size(), "each worker gets all means");
    return to_seconds(world_.now());
  }

  // Returns what the busiest host has sent, over the mean of all hosts.
  double imbalance() const {
    double most = 0;
    double sum = 0;
    for (const Host& host : hosts_) {
      most = std::max(most, host.sent);
      sum += host.sent;
    }
    return most * static_cast<double>(hosts_.size()) / sum;
  }

 private:
  // A protocol::Message is too large to queue millions of them.
  struct Packet {
    enum class Kind : std::uint8_t { Piece, Mean, Gathered, Other } kind = Kind::Other;
    std::uint32_t index = 0;
  };
  struct Host {
    Host(const protocol::Assign& assign, const Layout& layout, BufferPool& pool)
        : encoder(assign, layout, 0, 1, links, pool), averager(out, pool) {}

    Outbox out;
    AggregatorLinks links{out};
    PlainEncoder encoder;
    Averager averager;
    std::map<std::uint32_t, std::list<Packet>> queues;  // by the receiver
    std::uint32_t turn = 0;                             // The host served last.
    bool is_sending = false;
    Time receives_until{};
    double sent = 0;  // bytes
  };

  template <typename Action>
  void act(std::uint32_t host, Action action) {
    Outputs outputs;
    hosts_[host].out.begin(world_.now(), outputs);
    action();
    for (const Output& output : outputs) {
      if (const auto* send = std::get_if<Send>(&output))
        post(host, send->to.index, packet_of(send->message));
    }
  }

  static Packet packet_of(const protocol::Message& message) {
    using enum Packet::Kind;
    if (const auto* piece = std::get_if<protocol::Piece>(&message)) return {Piece, piece->index};
    if (const auto* mean = std::get_if<protocol::Mean>(&message)) return {Mean, mean->index};
    return {std::holds_alternative<protocol::Gathered>(message) ? Gathered : Other};
  }

  void post(std::uint32_t from, std::uint32_t to, Packet packet) {
    if (from == to) return world_.plan(world_.now(), [=, this] { arrive(from, to, packet); });
    hosts_[from].queues[to].push_back(packet);
    if (!std::exchange(hosts_[from].is_sending, true))
      world_.plan(world_.now(), [=, this] { send_next(from); });
  }

  void send_next(std::uint32_t from) {
    Host& host = hosts_[from];
    host.is_sending = !host.queues.empty();
    if (!host.is_sending) return;
    auto queue = host.queues.upper_bound(host.turn);
    if (queue == host.queues.end()) queue = host.queues.begin();
    const std::uint32_t to = host.turn = queue->first;
    const Packet packet = queue->second.front();
    queue->second.pop_front();
    if (queue->second.empty()) host.queues.erase(queue);

    const std::size_t count =
        packet.kind <= Packet::Kind::Mean ? real_.piece(packet.index).count : 0;
    const double bytes = kMessageBytes + static_cast<double>(count * sizeof(float));
    const Duration takes = from_seconds(bytes / kRate);
    host.sent += bytes;
    Time& received = hosts_[to].receives_until;
    received = std::max(received, world_.now() + from_seconds(kRoundTrip / 2)) + takes;
    world_.plan(received, [=, this] { arrive(from, to, packet); });
    world_.plan(world_.now() + takes, [=, this] { send_next(from); });
  }

  void arrive(std::uint32_t from, std::uint32_t to, Packet packet) {
    Host& host = hosts_[to];
    if (packet.kind == Packet::Kind::Piece) {
      const protocol::Piece piece{.exchange = {assign_.round},
                                  .index = packet.index,
                                  .weight = 1,
                                  .workers = assign_.route.workers,
                                  .floats = 1};
      act(to, [&] { host.averager.take({from}, piece, pool_.take(sizeof(float))); });
    } else if (packet.kind == Packet::Kind::Mean) {
      act(to, [&] { host.encoder.note({{assign_.round}, packet.index}, host.out); });
    } else if (packet.kind == Packet::Kind::Gathered && ++gathered_ == hosts_.size()) {
      for (std::uint32_t h = 0; h < hosts_.size(); ++h) post(to, h, {});  // The Commit.
    }
  }

  Layout real_;
  protocol::Assign assign_;
  OneFloat pool_;
  sim::World world_;
  std::deque<Host> hosts_;
  std::size_t gathered_ = 0;
};

void print_row(std::uint32_t count) {
  const Layout layout = layout_of(kParameters);
  const auto bytes = static_cast<double>(layout.bytes(Compression::Float32));
  Situation situation{.float32_bytes = bytes, .pieces = static_cast<double>(layout.pieces())};
  std::vector<Candidate> workers;
  for (std::uint32_t h = 0; h < count; ++h) {
    situation.machines.push_back(
        {.first_worker = h, .workers = 1, .is_local = h == 0, .servers = {h}});
    workers.push_back({.id = {h}, .link = {kRoundTrip, 1 / kRate}, .is_remote = h > 0});
  }
  const Spread chosen = spread(situation, workers, Compression::Float32).value();
  const Spread central{{{1}, layout.pieces(), layout.pieces()}, {server_node(0)}};
  const double through_one = Cluster(count, central).exchange();
  Cluster cluster(count, chosen);
  const double seconds = cluster.exchange();
  const double ring = 2 * bytes / kRate * (count - 1) / count;
  std::printf("| %u | %.1f | %.2f | %.2f | %.2f | %.2f | %.2f |\n", count, through_one, seconds,
              chosen.seconds, ring, seconds / ring, cluster.imbalance());
}

}  // namespace
}  // namespace paceline::core::lockstep

int main(int argc, char** argv) {
  std::vector<int> counts{16, 32, 64, 128, 256, 512, 1000};
  if (argc > 1) counts.clear();
  for (int i = 1; i < argc; ++i) counts.push_back(std::atoi(argv[i]));
  if (std::ranges::min(counts) < 3) {
    std::fputs("usage: exchange_table [HOSTS...], with at least 3 hosts each\n", stderr);
    return 2;
  }
  std::puts(
      "| hosts | through one host, s | spread, s | the run's estimate, s | ring bound, s "
      "| spread / bound | busiest link / mean |\n|---|---|---|---|---|---|---|");
  for (const int count : counts) paceline::core::lockstep::print_row(static_cast<unsigned>(count));
}
