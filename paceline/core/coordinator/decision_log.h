#pragma once

#include <cstdint>
#include <deque>
#include <span>
#include <vector>

#include "paceline/base/time.h"
#include "paceline/core/outbox.h"

namespace paceline::core {

// The numbered decisions of a run. Each is kept until every server has carried it out.
//
// Invariants: (1) a decision once numbered never changes; (2) a server that lacks one gets it
// again, kRepeat after it was sent, whatever new ones come meanwhile.
class DecisionLog {
 public:
  static constexpr Duration kRepeat = std::chrono::milliseconds(1500);

  explicit DecisionLog(std::uint32_t servers) : servers_(servers) {}

  // Compression it; it is to be sent to all servers now.
  const protocol::Decide& add(protocol::Decide decide, Time now);
  std::uint64_t last() const { return last_; }  // number; 0: none yet

  // Another coordinator has numbered all up to `last`. done: how far each server is. missing: those
  // that not every server has carried out.
  void take_over(std::uint64_t last, const std::vector<std::uint64_t>& done,
                 std::vector<protocol::Decide> missing, Time now);

  // The server has carried out all up to that number, and seen so many pushes twice.
  void done(std::uint32_t server, std::uint64_t number, std::uint64_t repeated, Time now);
  std::uint64_t done(std::uint32_t server) const { return servers_[server].done; }
  std::uint64_t done() const;      // by all
  std::uint64_t repeated() const;  // pushes, of all servers

  // Those that the server lacks if it is time to repeat them, or if it has just come (back).
  std::span<const protocol::Decide> overdue(std::uint32_t server, Time now);
  std::span<const protocol::Decide> missing(std::uint32_t server, Time now);

  // These do the same as add(), overdue() and missing(), and send the result.
  const protocol::Decide& publish(protocol::Decide decide, Outbox& out);
  void send_overdue(std::uint32_t server, Outbox& out);
  void send_missing(std::uint32_t server, Outbox& out);

 private:
  struct Server {
    std::uint64_t done = 0;
    std::uint64_t repeated = 0;
    Time sent{};  // what it lacks, or when it last carried one out
  };
  std::vector<Server> servers_;
  std::vector<protocol::Decide> kept_;  // the last ones
  std::size_t forgotten_ = 0;           // of kept_, from the first on
  std::uint64_t last_ = 0;
};

}  // namespace paceline::core
