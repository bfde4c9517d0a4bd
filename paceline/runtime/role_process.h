#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/core/io.h"
#include "paceline/core/worker/gradient_source.h"
#include "paceline/protocol/messages.h"
#include "paceline/store/run_spec.h"

// The processes that `paceline train` starts, from their first line to their exit code. Two
// threads, or three: the main thread hears signals and the launcher; the loop owns the role; a
// worker computes in a third. The launcher's lines are in job.h.
namespace paceline::runtime {

// folder: of the run; its config.toml is the completed one.
int run_coordinator(const std::string& folder);
int run_server(const std::string& folder, std::uint32_t index);
int run_replica(const std::string& folder, std::uint32_t index);

struct WorkerParts {
  std::shared_ptr<core::GradientSource> source;
  std::uint64_t dataset_size = 0;  // training samples
  std::string inputs = {};         // how the model's inputs are made, for whoever loads it later
  std::uint64_t reads_ahead = 0;   // samples that are loaded before they are computed
  std::string untrained = {};      // as protocol::Join
  std::vector<protocol::OptimizerConfig> rules = {};
  std::string policy = {};  // as protocol::Join
  std::optional<std::uint64_t> local_steps = {};
  std::string start = {};
  std::uint64_t max_steps = 0;
};
int run_worker(const std::string& folder, std::uint32_t index,
               const std::function<Result<WorkerParts>(const store::RunSpec&)>& make);

// A worker in a process that has work of its own: a user's script. The process keeps its standard
// input and output, its signals and its end.
struct EmbeddedWorker {
  std::string folder;  // of the run
  std::uint32_t index = 0;
  std::uint32_t local = 0;  // its number among the workers of this host
  int from_launcher = -1;   // descriptors, which run_embedded_worker() closes
  int to_launcher = -1;
  // Both become readable: when the process leaves the run, and when it is to leave after the step
  // that it is in. They stay the caller's.
  int leave = -1;
  int drain = -1;
  // The same, with 1 + Report::script_ended.
  int script_ended = -1;
  // The same: the script makes no more local steps. The value says what becomes of its last ones.
  static constexpr int kDropsSteps = 1;
  static constexpr int kPushesSteps = 2;
  int retire = -1;
  // On a thread of the worker: each message that it gets; and the samples that it has not used.
  std::function<void(const protocol::Message&)> on_message;
  std::function<void(const protocol::Lease&)> on_samples;
  // From now on the source must not let anybody wait. Called once.
  std::function<void(const core::Stop&)> on_end;
};
// Returns when the worker has ended.
void run_embedded_worker(const EmbeddedWorker& embedded, WorkerParts parts);

int run_evaluator(
    const std::string& folder,
    const std::function<Result<std::unique_ptr<core::Evaluation>>(const store::RunSpec&)>& make);

}  // namespace paceline::runtime
