#pragma once

#include "paceline/core/coordinator/options.h"
#include "paceline/core/outbox.h"

namespace paceline::core::lockstep {

struct Options {
  std::uint32_t workers = 1;  // This host starts so many, and training waits for them.
  std::uint64_t seed = 1;
  std::uint64_t local_steps = 0;  // With 0 the run chooses, and with 1 every step is exact.
  bool must_split = false;        // The run splits batches even if one worker alone is faster.
  std::optional<Compression> compression = {};  // of local steps. If it is null, the run chooses.
  std::string code = {};
  Timeouts timeouts = {};
  CheckpointOptions checkpoints = {};
  RecordingOptions recording = {};
  // `resume` is the newest checkpoint, also after the death of a coordinator.
  RunHistory history = {};
};

// Leads a run of a script with split batches. It needs no servers.
class Coordinator {
 public:
  Coordinator(Options options, BufferPool& pool);
  Outputs step(Time now, const Input& input);
  const RunStats& stats() const;
};

}  // namespace paceline::core::lockstep
