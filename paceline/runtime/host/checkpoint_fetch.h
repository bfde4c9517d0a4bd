#pragma once

#include <string>
#include <thread>
#include <utility>

#include "paceline/runtime/host/checkpoint_transfer.h"
#include "paceline/runtime/host/host.h"
#include "paceline/runtime/host/port.h"

namespace paceline::runtime {

// Copies one checkpoint at a time from another host, on a thread of its own.
class CheckpointFetch {
 public:
  // Both references outlive the object.
  CheckpointFetch(const HostOptions& options, Port& port, CheckpointPlaces places)
      : options_(options),
        port_(port),
        receiver_(std::move(places), options.config.run.checkpoints) {}

  // Replaces an earlier copy, and posts CheckpointFetched to the port's inbox unless it is stopped.
  // `host` is null if the map does not have the source.
  void start(const cluster::FetchCheckpoint& fetch, const cluster::Host* host, std::string address);
  void request_stop() { thread_.request_stop(); }
  void stop() { thread_ = {}; }  // It waits for the thread.

 private:
  const HostOptions& options_;
  Port& port_;
  CheckpointReceiver receiver_;
  std::jthread thread_;  // Owns `receiver_`.
};

}  // namespace paceline::runtime
