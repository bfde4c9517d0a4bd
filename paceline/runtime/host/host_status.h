#pragma once

#include <memory>
#include <optional>

#include "paceline/cluster/agent.h"
#include "paceline/runtime/host/fetcher.h"
#include "paceline/runtime/host/host.h"
#include "paceline/runtime/host/request_handler.h"

namespace paceline::runtime {

// Keeps what the run's coordinators have reported last, on whichever host. It shows that to the
// user and to the request handler, and decides when it is outdated. Only the host's main thread
// uses it.
class HostStatus {
 public:
  // All references outlive the object. It keeps View::outage and View::outdated up to date.
  HostStatus(const HostOptions& options, const cluster::Agent& agent, View& view,
             RequestHandler& handler)
      : options_(options), agent_(agent), view_(view), handler_(handler) {}

  void take(Fetcher::News news);
  void take(std::shared_ptr<const core::RunStats> stats);
  void show(monitoring::Frame frame);
  void watch();  // Call it several times a second.

  const core::RunStats* stats() const { return stats_.get(); }  // Null before the first report.
  const monitoring::Frame& frame() const { return frame_; }
  std::optional<double> setup_seconds() const { return setup_seconds_; }

 private:
  std::optional<monitoring::Outdated> judge() const;

  const HostOptions& options_;
  const cluster::Agent& agent_;
  View& view_;
  RequestHandler& handler_;
  std::shared_ptr<const core::RunStats> stats_;
  monitoring::Frame frame_;
  std::optional<double> setup_seconds_;
  Time framed_{};     // Arrival of `frame_`.
  Duration pause_{};  // Extra delay of the next frame, which spares a slow link.
  Time outdated_shown_{};
};

}  // namespace paceline::runtime
