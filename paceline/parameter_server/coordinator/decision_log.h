#pragma once

#include <cstdint>
#include <deque>
#include <vector>

#include "paceline/base/time.h"
#include "paceline/core/outbox.h"

namespace paceline::parameter_server {

// Two pushes may reach two servers in different order, and a broken link may lose a decision.
// Servers that applied whatever arrives would end with shards of different models. So a server
// accepts only the decision with the next number, and the coordinator repeats what a server lacks.
//
// The log numbers a run's decisions, and holds each until every server has carried it out.
//
// Clipping needs the norm of a mean that no process sees whole. The servers answer such a decision
// with their parts of the norm, and the log completes it. Until then no server has changed, so a
// new coordinator has nothing to recover.
//
// Invariants: (1) a numbered decision never changes, except that it gets its norms once; (2) a
// server that lacks one gets it again, kRepeat after it was sent, whatever new ones come meanwhile.
class DecisionLog {
 public:
  static constexpr Duration kRepeat = std::chrono::milliseconds(1500);

  DecisionLog(std::uint32_t servers, core::Outbox& out) : out_(out), servers_(servers) {}

  // Numbers the decision, and sends it to all servers.
  const protocol::Decide& publish(protocol::Decide decide);
  std::uint64_t last() const { return last_; }  // 0 before the first decision.

  // When all servers have answered, this sends the decision again, with its norms.
  void take(std::uint32_t server, const protocol::ShardNorms& norms);

  // An earlier coordinator has numbered the decisions up to `last`. `done` has the last decision of
  // each server, and `missing` has the decisions that some server has not carried out.
  void take_over(std::uint64_t last, const std::vector<std::uint64_t>& done,
                 std::deque<protocol::Decide> missing);

  // The server has carried out all decisions up to `number`, and seen `repeated` pushes twice.
  void done(std::uint32_t server, std::uint64_t number, std::uint64_t repeated);
  std::uint64_t done(std::uint32_t server) const { return servers_[server].done; }
  std::uint64_t done() const;      // Last decision that all servers have carried out.
  std::uint64_t repeated() const;  // Number of pushes that servers saw twice.

  // Both send the decisions that the server lacks. send_overdue() does so only when it is time to
  // repeat them. Use send_missing() for a server that has just connected.
  void send_overdue(std::uint32_t server);
  void send_missing(std::uint32_t server);

 private:
  struct Server {
    std::uint64_t done = 0;
    std::uint64_t repeated = 0;
    Time sent{};  // Last time that it got its missing decisions, or carried one out.
    protocol::ShardNorms norms = {};  // Its newest answer.
  };
  core::Outbox& out_;
  std::vector<Server> servers_;
  std::deque<protocol::Decide> kept_;  // The newest decisions.
  std::uint64_t last_ = 0;
};

}  // namespace paceline::parameter_server
