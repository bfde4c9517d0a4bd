#pragma once

#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <vector>

#include "paceline/lockstep/exchange/exchange.h"
#include "paceline/lockstep/worker/merger.h"

namespace paceline::lockstep {

class Exchanger;

// The worker's side of the exchanges of one round. A Stepper puts vectors in and takes means out,
// and never learns how they are sent. `index` counts the round's exchanges.
//
// Invariants: (1) one exchange is open at most; (2) its means all come from the latest attempt.
class RoundExchange {
 public:
  struct Committed {
    protocol::Commit commit;
    Time arrived{};
  };

  RoundExchange(Exchanger& exchanger, protocol::Assign assign, Layout layout)
      : exchanger_(exchanger), assign_(std::move(assign)), layout_(std::move(layout)) {}

  const protocol::Assign& assign() const { return assign_; }
  const Layout& layout() const { return layout_; }
  bool has_peers() const { return assign_.route.workers > 1; }
  const Committed* committed(std::uint32_t index) const;

  // Each of these opens an exchange. The round must be open.
  std::shared_ptr<Encoder> send_gradient(std::uint32_t index);
  void send_change(protocol::Bucket head, std::vector<Payload> buckets);

  void unpack_means(std::uint32_t index, Gradient& gradient);  // Only the new ones.
  std::vector<MergeBucket> merge_buckets();                    // After send_change().
  std::optional<Committed> end(std::uint32_t index);

 private:
  friend class Exchanger;
  struct Inbound {
    std::map<std::uint32_t, Payload> means;  // Buckets that are not unpacked yet.
    std::optional<Committed> committed;
  };

  std::shared_ptr<Encoder> send(protocol::Bucket head);

  Exchanger& exchanger_;
  protocol::Assign assign_;  // With the latest route.
  Layout layout_;            // Sliced for the round.
  std::shared_ptr<Encoder> encoder_;
  std::map<std::uint32_t, Inbound> inbound_;
};

// Connects each open round's RoundExchange to the network. No other part of the worker knows of
// routes and aggregators. A closed round keeps what it has received, and receives nothing more.
class Exchanger {
 public:
  Exchanger(std::span<const Tensor> tensors, core::Outbox& out, BufferPool& pool)
      : out_(out), pool_(pool), layout_(tensors) {}

  // Returns false or null if the message does not fit.
  std::shared_ptr<RoundExchange> open(const protocol::Assign& assign);
  void close(std::uint64_t round) { rounds_.erase(round); }
  bool take(const protocol::Reroute& reroute);
  bool take(NodeId owner, const protocol::Mean& mean, const Payload& payload);
  void take(const protocol::Commit& commit);
  // Turns error feedback off for the next exchange, because it does not continue the last one.
  void forget_rounding_errors() { committed_ = 0; }

  void link_up(NodeId aggregator);
  void link_down(NodeId aggregator);  // Also closes a link that is up.
  void close_links() { links_.keep({}); }
  void tick();

 private:
  friend class RoundExchange;

  std::set<NodeId> owners() const;  // of all rounds

  core::Outbox& out_;
  BufferPool& pool_;
  Layout layout_;
  AggregatorLinks links_{out_};
  std::map<std::uint64_t, std::shared_ptr<RoundExchange>> rounds_;
  std::uint64_t committed_ = 0;  // Id of the last committed attempt.
};

}  // namespace paceline::lockstep
