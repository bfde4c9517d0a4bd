#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/monitoring/report/observer/pace.h"

namespace paceline::monitoring {

// Returns the totals by the names of the worker states, each times `factor`.
Json worker_states_json(const StateSeconds& totals, double factor = 1);

// A WorkerWatch holds what the observer knows of one worker beyond the coordinator's statistics.
// All times are seconds of the run's clock.
class WorkerWatch {
 public:
  // `before` is the worker's entry in the last status of an earlier coordinator, or null.
  WorkerWatch(double seconds, const Json& before);

  void on_received(double seconds, const protocol::Message& message);
  void on_sent(double seconds, const core::Send& send);
  // Call this only if is_admitted().
  void take(const protocol::Telemetry& telemetry);
  // Notes whether the worker is in the run. It returns true if that has changed.
  bool set_present(bool is_present);
  // Call this for each frame while the run trains.
  void measure(double seconds, const core::WorkerStats& stats);
  void forgive_silence(double seconds) { forgiven_ = seconds; }
  // The first name stays, because the cluster map forgets a lost host.
  void name_host(const std::string& name) {
    if (host_.empty()) host_ = name;
  }

  bool is_admitted() const { return is_admitted_; }
  bool is_present() const { return is_present_; }
  double added() const { return added_; }
  std::optional<double> joined() const { return joined_; }
  const std::string& host() const { return host_; }
  // Returns true if the worker has been silent for longer than a healthy one.
  bool is_silent(double seconds, double model_bytes) const;
  // Adds the seconds under earlier coordinators.
  StateSeconds with_earlier(StateSeconds totals) const;

  // Amounts per second. `busy` counts the seconds in which the worker computes.
  struct Rates {
    std::optional<double> steps;
    std::optional<double> positions;
    std::optional<double> busy;
  };
  Rates rates() const;
  // Returns the fields that come from the worker's messages.
  Json to_json(double seconds) const;

 private:
  // A worker counts bytes from 0 in each of its processes.
  struct ByteCount {
    std::uint64_t total = 0;
    std::optional<std::uint64_t> last;
    void take(std::uint64_t count);
  };

  double added_;
  std::string host_;
  StateSeconds earlier_ = {};
  bool is_admitted_ = false;
  bool is_present_ = false;
  std::optional<double> join_requested_;  // Time of its last request to join.
  std::optional<double> joined_;          // The last `join_requested_` that succeeded.
  std::optional<double> heard_;
  double forgiven_ = 0;
  double probed_ = 0;            // Time of the coordinator's last Probe.
  double probe_bytes_ = 0;       // Size of the last Probe.
  double seconds_per_byte_ = 0;  // of its link

  std::string device_;
  std::uint64_t memory_bytes_ = 0;
  std::uint64_t memory_total_bytes_ = 0;
  ByteCount sent_;
  ByteCount received_;
  std::uint64_t pulled_bytes_ = 0;  // Each step reports them, so they are ahead of `received_`.
  Rate steps_;
  Rate positions_;
  Rate busy_;
};

}  // namespace paceline::monitoring
