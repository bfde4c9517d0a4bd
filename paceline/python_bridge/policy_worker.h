#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "paceline/python_bridge/exchange.h"
#include "paceline/runtime/child/role_process.h"

namespace paceline::python_bridge {

// A PolicyWorker runs a parameter_server::Worker on a thread of its own. The script's thread meets
// that worker in the Exchange, which explains the answers.
class PolicyWorker {
 public:
  // Makes this process a worker of its run. description.h explains `description`. `groups` has an
  // entry for each parameter group. The servers' optimizer begins with the state in `vectors`.
  static Result<std::unique_ptr<PolicyWorker>> join(
      const std::string& description, const std::vector<protocol::Hyperparameters>& groups,
      std::span<const float> vectors);

  PolicyWorker(runtime::EmbeddedWorker worker, parameter_server::TrainerInfo info,
               parameter_server::OptimizerStart start);
  ~PolicyWorker() { leave(); }
  PolicyWorker(const PolicyWorker&) = delete;
  PolicyWorker& operator=(const PolicyWorker&) = delete;

  Exchange& exchange() { return exchange_; }
  // Calls Exchange::next(). Also returns the newest batch that the run has given this worker.
  std::pair<Exchange::Answer, protocol::Range> next(std::uint64_t until);
  void tell(core::FromScript said);
  Status state_facts(const std::string& description);
  // Waits for the answer to FetchOptimizer, copies it and returns Return. After the run's end, the
  // state comes from its checkpoint. Returns Over if this machine has no such checkpoint.
  Exchange::Answer await_optimizer(std::span<float> vectors, std::span<float> scalars);
  // Like await_optimizer(), but it copies the servers' parameters. After the run's end, it returns
  // Over.
  Exchange::Answer await_parameters(std::span<float> parameters);
  // The worker leaves the run after its present step. Any thread may call this.
  void drain();
  // The script has ended. Returns Return if it need not wait for the run.
  Exchange::Answer finish(bool has_failed);
  // Ends the worker's thread.
  void leave();

 private:
  std::string folder_;
  Exchange exchange_;
  protocol::Range batch_;
  bool has_finished_ = false;
  bool is_main_ = false;  // Whether the script was the main one when it finished.
  std::atomic<bool> drains_ = false;
  std::atomic<bool> has_left_ = false;
  runtime::ScriptNews news_;
  std::thread thread_;
};

}  // namespace paceline::python_bridge
