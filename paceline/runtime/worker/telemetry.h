#pragma once

#include <cstddef>
#include <functional>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/core/io.h"
#include "paceline/net/transport.h"

namespace paceline::runtime {

// A TelemetrySender adds a protocol::Telemetry to a worker's outputs, about once a second and
// before the worker leaves. The role knows nothing of it. A script fills it through
// python/paceline/_step/telemetry.py.
class TelemetrySender {
 public:
  static constexpr Duration kInterval = std::chrono::milliseconds(900);  // Ticks come each 0.5 s.
  static constexpr std::size_t kMaxQueued = 16384;  // Further metrics are dropped.

  static TelemetrySender& instance();

  // ---- the script
  // Drops a metric that the coordinator would refuse.
  void add(protocol::Metric metric) PACELINE_EXCLUDES(mutex_);
  // Sets all but the metrics and the bytes on the links. Without memory, the process's own counts.
  void describe(protocol::Telemetry worker) PACELINE_EXCLUDES(mutex_);
  // Sends the metrics now, ahead of all that the script tells the worker later.
  void flush() PACELINE_EXCLUDES(mutex_);

  // ---- the worker's process
  // `post` queues an input for step(). It must stay valid until this is called with null.
  void attach(std::function<void(core::Input)> post) PACELINE_EXCLUDES(mutex_);
  // Gives the input to the role, and returns the role's outputs with any Telemetry that is due.
  core::Outputs step(Time now, const core::Input& input,
                     const std::function<core::Outputs(Time, const core::Input&)>& role,
                     const net::Counters& counters) PACELINE_EXCLUDES(mutex_);

 private:
  core::Outputs take(const net::Counters& counters) PACELINE_EXCLUDES(mutex_);

  Mutex mutex_;
  std::function<void(core::Input)> post_ PACELINE_GUARDED_BY(mutex_);
  protocol::Telemetry worker_ PACELINE_GUARDED_BY(mutex_){.device = "CPU, 1 thread"};
  std::vector<protocol::Metric> metrics_ PACELINE_GUARDED_BY(mutex_);
  // Only the worker's loop uses these.
  bool is_linked_ = false;
  bool is_introduced_ = false;  // The role has sent its first message on this link.
  Time due_{};
};

}  // namespace paceline::runtime
