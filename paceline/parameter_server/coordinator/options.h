#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/core/machine.h"
#include "paceline/core/options.h"
#include "paceline/optim/momentum.h"
#include "paceline/optim/optimizer.h"
#include "paceline/optim/schedule.h"
#include "paceline/sync/policy.h"

namespace paceline::parameter_server {

class CodeLibrary;  // push/codes.h

// What a position of the run's stream stands for. C++ workers count samples, and scripts batches.
enum class StreamUnit : std::uint8_t { Samples, Batches };

struct EvaluationOptions {
  bool enabled = false;             // The run has an evaluator.
  std::uint64_t every_samples = 0;  // With 0 the evaluator measures only the final model.
  std::optional<double> target_accuracy = {};  // 0..1
  bool stop_at_target = false;
  // Number of evaluations in a row without a lower loss that end the run. 0 turns this off.
  std::uint32_t patience = 0;

  bool keeps_best() const { return enabled && patience > 0; }
};

// Returns whether the code is frc or lowrank(frc), whatever its options are.
inline bool is_repetition_code(std::string spec) {
  std::erase(spec, ' ');
  return spec.starts_with("frc") || spec.starts_with("lowrank(frc");
}

struct CoordinatorOptions {
  std::uint32_t workers = 1;  // Workers on this host, if `machines` is empty.
  std::uint32_t servers = 1;
  std::vector<core::Machine> machines = {};  // The run's hosts when the coordinator starts.
  std::uint64_t seed = 1;
  // The run's budget. With 0 the run trains epoch after epoch until it is stopped.
  std::uint64_t samples = 0;
  StreamUnit stream_unit = StreamUnit::Samples;
  std::uint64_t batch_size = 1;              // per worker and step
  MakeDraft make_draft = make_memory_draft;  // Holds what the servers get of a checkpoint.
  optim::OptimizerConfig optimizer;
  double lr = 0.1;
  optim::LrScale lr_scale = optim::LrScale::PerSample;
  optim::MomentumScale momentum_scale = optim::MomentumScale::None;
  double clip_spikes = 0;            // Limit of a gradient's norm over the usual norm. 0: no limit.
  bool has_staleness_guard = false;  // See StalenessGuard.
  optim::Schedule schedule;
  EvaluationOptions evaluation;
  core::Timeouts timeouts;
  core::QuorumOptions quorum;
  // Hosts that define a script's partitioned set, if more than the quorum. Other runs do not wait
  // for them.
  std::uint32_t data_machines = 1;
  core::RecordingOptions recording;
  // Ready workers with which training begins. The others join later. 0 means all.
  std::uint32_t start_workers = 0;
  // A gradient code with its options, or empty. The code is drawn from `seed`, for the workers that
  // the run has. With a code the policy is bsp, and the code says when a superstep is over.
  std::string code;
  std::uint32_t data_partitions =
      1;  // Of C++ workers. A script names its partitions when it joins.
  core::CheckpointOptions checkpoints;
  core::RunHistory history;
  // Weights of another run, with which this run begins. If null, a worker makes the first weights.
  // An error says why this host lacks them. It matters only if the run has no model of its own yet.
  Result<std::shared_ptr<const core::Checkpoint>> initial_model = nullptr;
  // The library must outlive the coordinator. It may be null if the run has no code.
  const CodeLibrary* codes = nullptr;
  std::optional<Compression> compression = {};  // For all links. If unset, the run chooses.
  std::uint32_t compression_rank = CompressionSpec::kDefaultRank;  // For Compression::LowRank.
  bool takes_over = true;  // The run goes on without a late worker, if the policy allows that.

  // Returns the model that the coordinator gives to empty servers, or null.
  const core::Checkpoint* model_for_servers() const {
    return history.resume ? history.resume.get() : initial_model.value_or(nullptr).get();
  }
  std::string_view unit() const {
    return stream_unit == StreamUnit::Batches ? "batches" : "samples";
  }
};

}  // namespace paceline::parameter_server
