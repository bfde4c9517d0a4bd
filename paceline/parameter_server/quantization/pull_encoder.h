#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <vector>

#include "paceline/parameter_server/server/parameter_shard.h"

// Four bits are too few for a weight, but enough for its change. So the server keeps a *view*: the
// weights as a worker has decoded them. It sends the quantized difference between its shard and
// that view. The next difference includes the rounding error, so the errors do not add up.
namespace paceline::parameter_server {

// The server's side of quantized pulls. PullDecoder is the worker's side.
//
// Invariants:
//   (1) a view's number always means the same bits, and each difference names its base;
//   (2) under a synchronous policy, all workers get the same view of a version;
//   (3) that view depends only on the weights of the versions so far, and not on who has pulled.
class PullEncoder {
 public:
  // All references outlive the encoder.
  struct Parts {
    std::uint32_t server;
    std::uint64_t process_id;
    const protocol::Configure& configure;
    ParameterShard& shard;
    BufferPool& pool;
    processing::Processor& processor;
  };
  explicit PullEncoder(Parts parts) : parts_(parts) {}

  // Returns the dense values for `head`, which has the shard's version, and fills in its formats.
  Payload encode(const protocol::Recipient& recipient, protocol::Parameters& head);
  bool needs_snapshot(const protocol::Recipient& recipient) const;

  // The worker may have lost its view, so it gets a whole one next.
  void forget(NodeId worker) { receivers_.erase(worker); }
  void forget_all() { receivers_.clear(); }
  // The worker could not decode this view. Returns false if a whole view was sent after it.
  bool forget_undecodable(NodeId worker, std::uint64_t view);

 private:
  struct Difference {
    std::uint64_t base = 0;
    Payload bytes;
  };
  struct View {
    std::uint64_t number = 0;
    Version version = 0;
    CompressionSpec compression = {};
    processing::Vector weights = {};
    std::deque<Difference> history = {};  // Oldest first. The last one leads to this view.
  };
  struct Receiver {
    Incarnation incarnation = 0;
    std::uint64_t last_sent = 0;  // Number of a view, like the next field.
    std::uint64_t last_whole = 0;
    View own = {};  // Unused under a synchronous policy.
  };

  bool quantizes(const protocol::Quantization& choice) const;
  void advance(View& view, CompressionSpec compression, Version version);
  Payload payload_for(Receiver& receiver, const View& view, protocol::PullFormat& format);

  Parts parts_;
  std::uint64_t last_number_ = 0;
  View shared_;
  std::map<NodeId, Receiver> receivers_;
};

}  // namespace paceline::parameter_server
