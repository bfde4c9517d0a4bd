#pragma once

#include <future>
#include <memory>
#include <string>

#include "paceline/cuda/gpu.h"
#include "paceline/parameter_server/server/server.h"
#include "paceline/runtime/child/gpu_failure.h"

namespace paceline::runtime {

// Wraps a server, and moves it to a GPU when core::place_servers() says so. Another thread opens
// the GPU, while the server trains on. The server's vectors follow with its next update.
//
// It tells the user and the dashboard where the server computes.
class PlacedServer {
 public:
  // Both outlive this object.
  PlacedServer(parameter_server::Server& server, RunProcess& process)
      : server_(server), process_(process), reporter_(process) {}

  core::Outputs step(Time now, const core::Input& input);
  bool is_opening_gpu() const { return opening_.valid(); }

 private:
  void decide();
  void finish_opening(Duration timeout);
  void say(const std::string& place, bool is_news);

  parameter_server::Server& server_;
  RunProcess& process_;
  GpuFailureReporter reporter_;
  bool is_decided_ = false;
  std::string reason_;         // For the GPU that it opens.
  std::uint64_t reserve_ = 0;  // See GpuOffer.
  std::future<Result<std::unique_ptr<cuda::Gpu>>> opening_;
  std::string place_;  // Such as "the CPU: cluster.processor is cpu".
  Time due_{};         // Of the next look at the offer.
  Time report_due_{};
};

}  // namespace paceline::runtime
