#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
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

// With local steps, the servers apply this optimizer to the mean of the workers' changes.
struct OuterOptions {
  optim::OptimizerConfig optimizer{.momentum = 0.9, .nesterov = true};
  double lr = 0.7;
  // With fewer workers than this, the servers take a change as it is, without the outer optimizer.
  std::uint32_t min_workers = 1;
};

// The coordinator needs these if it or a script chooses the number of local steps.
struct TuningOptions {
  // With "auto" the run begins with so many local steps. With 0 it calibrates first.
  std::uint64_t first_guess = 0;
  // This function makes the policy for a run with so many local steps.
  std::function<std::unique_ptr<sync::SyncPolicy>(std::uint64_t local_steps)> policy_for = {};
};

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
  bool split_batches = false;                // Call use_split_batches() to set it.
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
  // A worker makes so many local steps between two merges, on average. With 1 it pushes every
  // gradient, and the servers apply `optimizer`. With more, the workers apply `optimizer`, the
  // servers apply `outer`, and there is no code. With 0 the coordinator calibrates and chooses.
  std::uint64_t local_steps = 1;
  TuningOptions tuning;
  OuterOptions outer;
  // Workers make local steps while their pushes and the merged parameters are on their way.
  bool background = false;
  Compression compression = Compression::Float32;  // It applies to pushes without a code.
  CheckpointOptions checkpoints;
  RunHistory history;
  // The library must outlive the coordinator. It may be null if the run has no code.
  const CodeLibrary* codes = nullptr;

  // Makes batch_size the batch of all workers together. The policy must be bsp, without a code.
  // Each worker then makes every local step, so a merge is the plain mean.
  void use_split_batches() {
    split_batches = true;
    batch_sizes.clear();
    outer = {.optimizer = {}, .lr = 1};
    background = false;
  }
  std::uint64_t batch_size_of(WorkerId worker) const {
    if (split_batches) return (batch_size + workers - 1) / workers;  // on average
    return worker.value < batch_sizes.size() ? batch_sizes[worker.value] : batch_size;
  }
  std::string_view unit() const {
    return stream_unit == StreamUnit::Batches ? "batches" : "samples";
  }
};

}  // namespace paceline::core::ps
