#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/core/outbox.h"

// A broken link loses messages, so the worker must repeat them. But a push is as large as a shard.
// Repeating it after a timeout would fill a slow link with copies. So the worker first sends a
// small question. A link keeps its order, so the answer shows whether the payload was lost (ADR 2).
namespace paceline::parameter_server {

// A worker's links to the servers. They outlive its incarnations.
class ServerLinks {
 public:
  struct Link {
    std::string address;
    bool is_up = false;
    Time since{};  // up or down
  };

  // Connects to the servers of these shards, and keeps the links that it has already.
  void connect(std::span<const protocol::Shard> shards, core::Outbox& out);
  // Opens the links before the addresses are known. The transport must find a server by its number.
  void connect_early(std::uint32_t servers, core::Outbox& out);
  // False: the node is none of the servers, or nothing has changed for a link that was down.
  bool set(NodeId node, bool is_up, Time now);
  void forgive(Time now);  // The time until now does not count against a link.

  std::uint32_t size() const { return static_cast<std::uint32_t>(links_.size()); }
  const Link& operator[](std::uint32_t server) const { return links_[server]; }
  std::uint64_t next_ping() { return ++pings_; }

 private:
  std::vector<Link> links_;
  std::uint64_t pings_ = 0;
};

// Fails unless the shards tile this model, and end between the rows of its tables.
Status check_shards(std::span<const protocol::Shard> shards, std::span<const Tensor> tensors);

// The traffic of one incarnation with the servers: first parameters and pushes go up, and
// parameters come down. Any message may be lost.
//
// Invariants:
//   (1) one push is unanswered at most. It is kept until every server has it, or until the next
//       parameters prove that the run has moved past it;
//   (2) a large payload is sent again only when it is known to be lost.
class ShardClient {
 public:
  ShardClient(core::Outbox& out, ServerLinks& links, Incarnation incarnation,
              std::span<const protocol::Shard> shards, std::span<const Tensor> tensors);
  bool has(NodeId node) const { return node.role == Role::Server && node.index < shards_.size(); }

  // ---- first parameters
  // Has the trainer make them, and sends them. vectors, scalars: of the optimizer's first state.
  void initialise(std::size_t vectors, const std::vector<float>& scalars,
                  const std::string& fingerprint = {});
  void initialised(std::uint32_t server);
  void link_lost(std::uint32_t server) { shards_[server].is_initialised = false; }
  bool is_prepared() const;

  // ---- dense parameters
  // False: they are a repetition, or have the wrong size.
  bool take(std::uint32_t server, const protocol::Parameters& head, const Payload& payload);
  bool has_parameters() const;
  bool has_parameters(std::uint32_t server) const { return !!shards_[server].parameters; }
  void move_parameters_to(core::Compute& compute);
  void forget_parameters();

  // ---- the last push
  void push(protocol::Push head, std::vector<core::PushPart> parts);
  bool is_last_push(const PushId& push) const { return push == push_.push; }
  bool lacks(std::uint32_t server, const PushId& push) const;
  void send_push(std::uint32_t server);
  void acknowledge(std::uint32_t server) { shards_[server].part.reset(); }
  void forget_push();
  bool holds_push() const;
  // A server may want more of a push that is not made yet. Then its question waits.
  void take(std::uint32_t server, const protocol::Extend& question);
  std::optional<core::ComputeMore> next_question();  // The caller adds the encoder.
  void answer(const core::MoreComputed& computed);

  // ---- repetition. awaited: the worker waits for the parameters of that step.
  void ask_again(std::uint32_t server, bool is_link_new, std::optional<Step> awaited);
  void take(std::uint32_t server, const protocol::Pong& pong, std::optional<Step> awaited);

  // Moves the count of pushed bytes since the last call into the report.
  void report_traffic(protocol::Progress& progress);

 private:
  struct Shard {
    std::uint64_t count = 0;  // floats
    std::uint64_t dense_count = 0;
    Payload initial{};            // null: none are unacknowledged
    bool is_initialised = false;  // The server has said so, over its present link.
    Payload parameters{};         // null: they are missing
    protocol::Parameters head{};
    std::uint64_t ping = 0;                // the number of the last one
    std::optional<core::PushPart> part{};  // null: the server has the last push
    std::optional<protocol::Extend> question{};
  };
  void send_lost(std::uint32_t server, std::optional<Step> awaited);

  core::Outbox& out_;
  ServerLinks& links_;
  Incarnation incarnation_;
  std::vector<Shard> shards_;
  protocol::Initialise initialise_;  // Sent with the first parameters.
  protocol::Push push_;
  std::uint64_t pushed_bytes_ = 0;
  std::uint64_t plain_bytes_ = 0;  // Size of the last push in plain float32.
};

}  // namespace paceline::parameter_server
