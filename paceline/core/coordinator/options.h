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
#include "paceline/core/run_stats.h"

namespace paceline::core {

class CodeLibrary;  // push/codes.h

// What a position of the run's stream stands for. Only the words in logs and metrics depend on it.
enum class StreamUnit : std::uint8_t { Samples, Batches };

struct CoordinatorOptions {
  std::uint32_t workers = 1;
  std::uint32_t servers = 1;
  bool evaluator = false;
  std::uint64_t seed = 1;
  std::uint64_t samples = 0;  // the budget of the run; 0: epoch after epoch, until it is stopped
  StreamUnit stream_unit = StreamUnit::Samples;
  std::uint64_t batch_size = 1;            // per worker and step
  std::vector<std::uint64_t> batch_sizes;  // [workers] instead of it; empty: the same for all
  optim::OptimizerConfig optimizer;
  double lr = 0.1;
  optim::LrScale lr_scale = optim::LrScale::PerSample;
  optim::MomentumScale momentum_scale = optim::MomentumScale::None;
  optim::Schedule schedule;
  std::uint64_t eval_every_samples = 0;   // 0: only at the end
  std::optional<double> target_accuracy;  // 0..1
  bool stop_at_target = false;
  Duration start_deadline = std::chrono::seconds(60);  // then it starts with those who are there
  Duration silence = std::chrono::seconds(15);        // of a worker, until the others go on without
  Duration place_grace = std::chrono::seconds(20);    // then the place of a lost worker is given up
  Duration server_grace = std::chrono::seconds(20);   // without a word of a server
  Duration worker_grace = std::chrono::seconds(20);   // without any worker
  Duration save_deadline = std::chrono::seconds(30);  // for the servers to give their shards
  Duration finish_deadline = std::chrono::seconds(60);  // for an evaluator that is not there
  Duration metrics_every = std::chrono::seconds(1);
  // Training begins as soon as that many workers are ready; the others join it. 0: all of them.
  std::uint32_t start_workers = 0;
  bool record_decisions = true;  // lines of decisions.jsonl
  // Gradient code with its options, of `workers` workers; its chance is `seed`'s. Empty: none. With
  // one the policy is bsp, and codes says what its superstep waits for.
  std::string code;
  // Local steps that a worker makes between two merges, on average. 1: every gradient is pushed,
  // and the servers apply `optimizer`. More: the workers apply it, and the servers apply `outer`
  // with `outer_lr` to the mean of the changes. Then there is no code. 0: the coordinator measures
  // the network, and chooses.
  std::uint64_t local_steps = 1;
  // With "auto" the run begins with so many local steps. 0: it calibrates first.
  std::uint64_t first_guess = 0;
  // The policy of a run with so many local steps. Only where the coordinator or a script chooses
  // them.
  std::function<std::unique_ptr<sync::SyncPolicy>(std::uint64_t local_steps)> policy_for;
  optim::OptimizerConfig outer{.momentum = 0.9, .nesterov = true};
  double outer_lr = 0.7;
  // With fewer workers than this, the servers take a change as it is, without the outer optimizer.
  std::uint32_t outer_min_workers = 1;
  // Workers make local steps while their pushes and the merged parameters are on their way.
  bool background = false;
  Compression compression = Compression::Float32;  // of pushes; without a code
  // While training, one each time that it was so long ago, or so many samples. 0: never.
  Duration checkpoint_every{};
  std::uint64_t checkpoint_every_samples = 0;
  std::shared_ptr<const Checkpoint> resume;  // the run goes on from there; null: it begins anew
  // Without `resume`: the workers' optimizer as the newest checkpoint has it, or null.
  Payload saved_optimizer;
  // Another coordinator has led this run, and has died: how many there were, and what the last one
  // said of the run. If the servers still live, they know where the run stands. Else it goes on
  // from `resume`.
  std::uint64_t term = 0;
  std::optional<RunStats> before;
  const CodeLibrary* codes = nullptr;  // null: a run without a code; outlives the coordinator

  std::uint64_t batch_size_of(WorkerId worker) const {
    return batch_sizes.empty() ? batch_size : batch_sizes[worker.value];
  }
  std::string_view unit() const {
    return stream_unit == StreamUnit::Batches ? "batches" : "samples";
  }
};

// The lives that coordinators before this one have counted come before that number.
constexpr Incarnation first_life(std::uint64_t term) { return term << 40U; }

}  // namespace paceline::core
