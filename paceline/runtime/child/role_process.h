#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/cluster/io.h"
#include "paceline/core/gradient_source.h"
#include "paceline/core/io.h"
#include "paceline/os/events.h"
#include "paceline/parameter_server/push/trainer.h"
#include "paceline/parameter_server/worker/script_state_client.h"
#include "paceline/protocol/messages.h"
#include "paceline/store/run_spec.h"

// These functions are the main functions of a run's processes. The main thread handles signals and
// the agent's commands (job.h). The loop's thread owns the role. A worker computes on a third
// thread.
namespace paceline::runtime {

// Describes a run under a policy for the memory formula. The caller adds the workers and the hosts.
core::HostLoad load_of(const parameter_server::TrainerInfo& info, const store::RunSpec& config);

// `folder` is the run's folder, which holds the completed config.toml.
int run_role(const std::string& folder, NodeId node);  // A coordinator or a server.

struct WorkerParts {
  std::shared_ptr<core::GradientSource> source;
  std::uint64_t dataset_size = 0;  // training samples
  std::string inputs = {};         // how the model's inputs are made, for whoever loads it later
  protocol::DataPartitions partitions = {};
};
int run_worker(const std::string& folder, std::uint32_t index,
               const std::function<Result<WorkerParts>(const store::RunSpec&)>& make);

// A script's threads tell their worker here that it should leave, what the agent must hear, and
// what the run must hear.
class ScriptNews {
 public:
  using Item = std::variant<core::StopRequested, cluster::Event, core::FromScript>;
  void add(Item item) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    items_.push_back(std::move(item));
    bell_.ring();
  }
  std::vector<Item> take() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    bell_.clear();
    return std::exchange(items_, {});
  }
  int fd() const { return bell_.fd(); }  // Readable while there are items.

 private:
  Mutex mutex_;
  std::vector<Item> items_ PACELINE_GUARDED_BY(mutex_);
  os::Bell bell_;
};

// An embedded worker runs inside the process of a user's script. The script keeps its standard
// input and output and its signals, and decides when it exits.
struct EmbeddedWorker {
  std::string folder;  // The run's folder.
  std::uint32_t index = 0;
  std::uint32_t local = 0;  // Index among the workers of one host.
  int from_agent = -1;      // run_embedded_worker() closes these two descriptors.
  int to_agent = -1;
  ScriptNews* news = nullptr;  // Owned by the caller.
  // The worker's thread calls these with each message, and with the lease that it has not used yet.
  std::function<void(const protocol::Message&)> on_message;
  std::function<void(const protocol::Lease&)> on_samples;
  std::function<void(parameter_server::ForScript)>
      on_state;  // It gets what is new, which may be nothing.
  // The worker calls this once. Afterwards the source must not block.
  std::function<void(const core::Stop&)> on_end;
};
// Returns when the worker has ended.
void run_embedded_worker(const EmbeddedWorker& embedded, parameter_server::Trainer& trainer);

int run_evaluator(
    const std::string& folder,
    const std::function<Result<std::unique_ptr<core::Evaluation>>(const store::RunSpec&)>& make);

}  // namespace paceline::runtime
