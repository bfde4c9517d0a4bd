#pragma once

#include <deque>
#include <string>

#include "paceline/parameter_server/server/server.h"

namespace paceline::core::ps {

// Only a server has the newest parameters and optimizer state of its shard. Without a backup, its
// death sends the whole run back to a saved model. A backup that lags is not enough, because the
// other shards cannot undo the updates that it has missed.
//
// A ReplicatedServer keeps a second process, the backup, in step with a Server. It forwards each
// push and decision to the backup, and holds back the server's answers until the backup has them.
// If the server dies, the backup takes its place. The others only see a link that broke and is
// back.
//
// The backup runs this class too. It follows the server until it gets TakeOver. Then it stops, and
// its process starts it again as the server.
//
// Invariants:
//   (1) from Replicated{true} until BackupDropped, the backup knows everything that the server has
//       told others. So a server that is cut off says nothing while its backup replaces it;
//   (2) in that time the server makes no other copy, so the backup always has a whole state;
//   (3) a backup that is lost or too slow delays others only until BackupDropped.
// Source: primary-backup replication (Budhiraja et al., "The primary-backup approach", 1993).
class ReplicatedServer {
 public:
  // Time for the backup to answer. It gets longer if its copy has shown a slow link.
  static constexpr Duration kPatience = std::chrono::seconds(3);

  // A backup gets its server's address as `follows`. A server gets an empty one.
  ReplicatedServer(ServerOptions options, BufferPool& pool, std::string follows = {});

  Outputs step(Time now, const Input& input, Outputs outputs = {});  // Appends to `outputs`.

  const Server& server() const { return server_; }
  bool follows() const { return !leader_.empty(); }

 private:
  struct Waiting {
    std::uint64_t after = 0;  // The Ping that the backup must answer first.
    Time since{};
    Send send;
  };

  void lead(Time now, const Input& input, Outputs& outputs);
  bool attend_to_backup(Time now, const Input& input, Outputs& outputs);
  void serve(Time now, const Input& input, Outputs& outputs);
  void copy(Time now, Outputs& outputs);
  bool relay(const Input& input, Outputs& outputs);
  void ask(Outputs& outputs);
  void answered(Time now, std::uint64_t number, Outputs& outputs);
  void release(Outputs& outputs);
  void lose_backup(Outputs& outputs);
  void look_at_the_backup(Time now, Outputs& outputs);
  void follow(Time now, const Input& input, Outputs& outputs);

  const NodeId self_;
  const NodeId backup_;
  Server server_;

  // ---- as the server ----
  bool is_linked_ = false;         // The link to the backup is up.
  std::uint64_t asked_ = 0;        // The number of the last Ping.
  std::uint64_t answered_ = 0;     // Last Ping that the backup has answered.
  std::uint64_t copied_ = 0;       // The Ping that followed the copy, and numbers it. 0: none.
  std::uint64_t holds_since_ = 0;  // First Ping from which answers wait. 0: they never do.
  bool is_replicated_ = false;
  std::uint64_t dropping_ = 0;  // The copy for whose BackupDropped all answers wait.
  Duration patience_ = kPatience;
  std::deque<Waiting> waiting_;
  Time heard_{};  // Time of the backup's last answer, or at which its copy left.
  Time looked_{};

  // ---- as the backup ----
  std::string leader_;     // The server's address.
  bool has_copy_ = false;  // It has the copy and all later messages.
};

}  // namespace paceline::core::ps
