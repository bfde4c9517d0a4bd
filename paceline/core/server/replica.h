#pragma once

#include <deque>
#include <string>

#include "paceline/core/server/server.h"

namespace paceline::core {

// A server, and the way to a second process that holds the same shard: its replica. The server
// sends it each push and decision that it takes itself. What it has to say to others then waits
// until the replica has them. So if the server dies, the replica goes on in its place, and for the
// others a link was broken and is back.
//
// The replica is one of these too, which follows until it is told TakeOver. Then it stops, and its
// process begins again with it as the server.
//
// Invariants:
//   (1) what others have heard from the server, the replica can answer for, as long as Replicated
//       says so;
//   (2) a replica that is lost, or does not answer for kPatience, holds nobody up.
// Source: primary-backup replication (Budhiraja et al., "The primary-backup approach", 1993).
class ReplicatedServer {
 public:
  static constexpr Duration kPatience = std::chrono::seconds(3);

  // follows: the address of the server; empty: this is the server.
  ReplicatedServer(ServerOptions options, BufferPool& pool, std::string follows = {});

  Outputs step(Time now, const Input& input);
  void step(Time now, const Input& input, Outputs& outputs);  // adds to them

  const Server& server() const { return server_; }
  bool follows() const { return !leader_.empty(); }

 private:
  struct Waiting {
    std::uint64_t after = 0;  // the replica has answered this Ping
    Time since{};
    Send send;
  };

  void lead(Time now, const Input& input, Outputs& outputs);
  bool relay(const Input& input, Outputs& outputs);
  void ask(Outputs& outputs);
  void answered(Time now, std::uint64_t number, Outputs& outputs);
  void lose_replica(Outputs& outputs);
  void look_at_the_replica(Time now, Outputs& outputs);
  void follow(Time now, const Input& input, Outputs& outputs);

  const NodeId self_;
  const NodeId replica_;
  Server server_;

  // ---- as the server ----
  bool is_linked_ = false;         // to the replica
  std::uint64_t asked_ = 0;        // the last Ping to it
  std::uint64_t answered_ = 0;     // the last one that it has answered
  std::uint64_t copied_ = 0;       // the Ping after its copy; 0: it has none
  std::uint64_t holds_since_ = 0;  // from that Ping on others wait for it; 0: they do not
  bool is_replicated_ = false;
  std::deque<Waiting> waiting_;
  Time heard_{};  // the replica
  Time looked_{};

  // ---- as the replica ----
  std::string leader_;     // the server's address
  bool has_copy_ = false;  // and all that came since
};

}  // namespace paceline::core
