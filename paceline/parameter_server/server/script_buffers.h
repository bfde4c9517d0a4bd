#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/parameter_server/push/push.h"

namespace paceline::parameter_server {

// Copies the buffers of a script from its pushes into one shard (docs/explanation/learning.md).
//
// A script pushes the values that its buffers have after its step. It lists them among the skipped
// tensors if it leaves them to another worker. The shard takes only values that follow from its
// present ones, so a slow worker cannot undo the newer statistics of a fast one.
class ScriptBuffers {
 public:
  ScriptBuffers() = default;
  explicit ScriptBuffers(std::span<const ShardPart> parts);

  // Makes the buffers of `version` from the pushes of its update. Returns false, and changes
  // nothing, if they have differences instead of values, as code words and C++ models do.
  bool take(const protocol::Update& update, std::span<const HeldPush* const> pushes,
            Version version, std::span<float> parameters,
            processing::Processor& processor = processing::serial_processor());

 private:
  bool is_offered_by(const HeldPush& push) const;

  struct Place {
    std::uint32_t tensor = 0;
    std::uint32_t group = 0;
    std::uint64_t begin = 0;
    std::uint64_t count = 0;
  };

  std::vector<Place> places_;
  Version taken_ = 0;  // First version with the present values.
};

}  // namespace paceline::parameter_server
