#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/processing/processor.h"

namespace paceline::parameter_server {

// The worker's side of quantized pulls (pull_encoder.h), for one incarnation.
//
// Invariant: the decoder adds a difference only to the view that the server has named as its base.
// After a lost or overtaken message it asks for a whole view.
class PullDecoder {
 public:
  // All references outlive the decoder. `own` has the worker's initial parameters, or is null.
  PullDecoder(core::Outbox& out, BufferPool& pool, std::span<const Tensor> tensors,
              std::span<const protocol::Shard> shards, Payload own = {},
              processing::Processor& processor = processing::serial_processor());

  // Returns the dense float32 weights for the step, or null. They may lie on a GPU. Call it also
  // for a cancelled step, because the next difference builds on its view.
  Payload decode(std::uint32_t server, const protocol::Parameters& head, Payload payload);
  // The next step uses this pull, which decode() has taken. A later pull may arrive before then.
  void keep_exact(std::uint32_t server, const protocol::PullFormat& format, const Payload& payload);
  // Returns the exact shards that came beside the step's views, or nothing if one is missing.
  std::vector<Payload> take_exact();

  // Moves the counts of pulled bytes since the last call into the report.
  void report_traffic(protocol::Progress& progress);

 private:
  struct Shard {
    std::vector<ShardPart> parts;
    std::size_t plain_size = 0;  // bytes
    std::size_t offset = 0;      // bytes
    std::uint64_t server_process = 0;
    std::uint64_t number = 0;
    Payload view = {};
    Payload exact = {};

    bool has(std::uint64_t process, std::uint64_t wanted) const {
      return view && server_process == process && number == wanted;
    }
  };
  Payload next_view(const Shard& shard, const protocol::PullFormat& format, const Payload& encoded);

  core::Outbox& out_;
  BufferPool& pool_;
  processing::Processor& processor_;
  Payload own_;
  std::vector<Shard> shards_;
  std::uint64_t pulled_bytes_ = 0;
  std::uint64_t plain_bytes_ = 0;
};

}  // namespace paceline::parameter_server
