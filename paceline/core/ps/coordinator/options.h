#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/algo/optim/momentum.h"
#include "paceline/algo/optim/optimizer.h"
#include "paceline/algo/optim/schedule.h"
#include "paceline/algo/sync/policy.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/machine.h"
#include "paceline/core/options.h"
#include "paceline/core/run_stats.h"

namespace paceline::core::ps {

class CodeLibrary;  // push/codes.h

// This says what a position of the run's stream stands for. Only the words in logs and metrics
// depend on it.
enum class StreamUnit : std::uint8_t { Samples, Batches };

struct EvaluationOptions {
  bool enabled = false;             // The run has an evaluator.
  std::uint64_t every_samples = 0;  // With 0 the evaluator measures only the final model.
  std::optional<double> target_accuracy = {};  // 0..1
  bool stop_at_target = false;
};

struct CoordinatorOptions {
  std::uint32_t workers = 1;  // Without `machines`, the run has so many workers on this host.
  std::uint32_t servers = 1;
  std::vector<Machine> machines = {};  // The run has these hosts when the coordinator starts.
  std::uint64_t seed = 1;
  // This is the run's budget. With 0 the run trains epoch after epoch until it is stopped.
  std::uint64_t samples = 0;
  StreamUnit stream_unit = StreamUnit::Samples;
  std::uint64_t batch_size = 1;              // per worker and step
  std::vector<std::uint64_t> batch_sizes;    // These replace batch_size for the first ranks.
  MakeDraft make_draft = make_memory_draft;  // It holds what the servers get of a checkpoint.
  optim::OptimizerConfig optimizer;
  double lr = 0.1;
  optim::LrScale lr_scale = optim::LrScale::PerSample;
  optim::MomentumScale momentum_scale = optim::MomentumScale::None;
  optim::Schedule schedule;
  EvaluationOptions evaluation;
  Timeouts timeouts;
  QuorumOptions quorum;
  RecordingOptions recording;
  // Training begins when so many workers are ready, and the others join later. 0 means all.
  std::uint32_t start_workers = 0;
  // This names a gradient code with its options, or is empty. The code is drawn from `seed`, for
  // the workers that the run has. With a code the policy is bsp, and the code says when a superstep
  // is over.
  std::string code;
  CheckpointOptions checkpoints;
  RunHistory history;
  // The library must outlive the coordinator. It may be null if the run has no code.
  const CodeLibrary* codes = nullptr;

  std::uint64_t batch_size_of(WorkerId worker) const {
    return worker.value < batch_sizes.size() ? batch_sizes[worker.value] : batch_size;
  }
  std::string_view unit() const {
    return stream_unit == StreamUnit::Batches ? "batches" : "samples";
  }
};

}  // namespace paceline::core::ps
