#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/core/transfer.h"
#include "paceline/parameter_server/worker/shard_client.h"

// Under a policy, the state of a training lies in two places: the servers have the optimizer's, and
// the script has the rest. A checkpoint needs both, whether the run or the script writes it.
namespace paceline::parameter_server {

// What a worker has for its script since the script last looked.
struct ForScript {
  bool is_state_wanted = false;  // A checkpoint needs the script's state.
  Payload first_state;           // The state to load before the first step, or null.
  // The answer to FetchOptimizer. It has only shards and scalars.
  std::optional<core::Checkpoint> optimizer = {};
  bool knows_first_state = false;  // It has arrived, or the run has none.
  Payload variables = {};          // The variables of the main script's loop, or null.
};

// Exchanges the script's state with the coordinator (coordinator/script_states.h), and fetches the
// optimizer's state from the servers. A broken link loses a request, so each new link repeats it.
//
// The servers answer at once, while other workers train on. So their shards may be a few updates
// apart, and ahead of the script's weights. The gradients of such a policy are as stale.
class ScriptStateClient {
 public:
  // `pool` outlives the client.
  ScriptStateClient(core::Outbox& out, const ServerLinks& links, BufferPool& pool,
                    std::uint64_t parameter_count);

  ForScript take_news() { return std::exchange(news_, {}); }

  // ---- the coordinator
  void rejoin();  // The worker joins again, perhaps on another link.
  void take(const protocol::Welcome& welcome);
  bool awaits_first_state() const { return first_ == First::Asked; }
  void take(const protocol::ScriptState& state);
  void take(const protocol::Chunk& chunk, const Payload& payload);
  void ask_script() { news_.is_state_wanted = true; }
  void take_variables(const Payload& variables) { news_.variables = variables; }
  void give(const Payload& state);
  void take(const protocol::ChunksTaken& taken);

  // ---- the servers
  void fetch_optimizer();
  void use_servers(std::span<const protocol::Shard> shards);  // An incarnation begins.
  void link_changed(std::uint32_t server);
  void ask_servers();  // Sends the requests that are not under way.
  void take(std::uint32_t server, const protocol::ShardState& head, const Payload& payload);

 private:
  enum class First : std::uint8_t { Unknown, Asked, Settled };
  struct Shard {
    core::Checkpoint::Shard state;
    std::uint64_t request = 0;  // Number of the request that is under way, or 0.
  };

  void settle();

  core::Outbox& out_;
  const ServerLinks& links_;
  BufferPool& pool_;
  std::uint64_t max_bytes_;
  std::uint64_t last_number_ = 0;
  ForScript news_;

  First first_ = First::Unknown;
  std::uint64_t first_request_ = 0;
  std::optional<core::Receiver> receiver_;
  std::optional<core::Sender> sender_;

  bool wants_optimizer_ = false;
  std::vector<Shard> shards_;
};

}  // namespace paceline::parameter_server
