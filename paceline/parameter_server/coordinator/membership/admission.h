#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/parameter_server/coordinator/membership/failure_detector.h"

namespace paceline::parameter_server {

// Lets servers, workers and the evaluator into the run, and tells each what it needs to begin: its
// shard, the addresses of the servers, and the first parameters.
//
// Invariant: a process that does not fit the run is refused with the reason.
class Admission {
 public:
  Admission(const CoordinatorOptions& options, core::Outbox& out, Roster& roster,
            Strategy& strategy, const FailureDetector& detector, core::RunStats& stats);

  // ---- servers
  // Sends the server its shard's configuration, and its part of options.history.resume, if it lacks
  // them.
  void configure(std::uint32_t server);
  void configure_all();
  // After a new link, or the answer to a later ping, a part of the checkpoint may have been lost.
  void server_linked(std::uint32_t server) { restored_at_[server].reset(); }
  void server_answered(std::uint32_t server, std::uint64_t ping);

  // ---- workers and the evaluator
  struct Admitted {
    bool is_new = false;    // It has a new incarnation. Otherwise it has repeated its request.
    bool replaces = false;  // Its last incarnation was still in the run.
    bool is_first = false;  // It has defined the run's model.
  };
  // Null: the worker is refused, or has to ask again. Otherwise call welcome() next.
  std::optional<Admitted> admit(WorkerId worker, const protocol::Join& join);
  // is_adopted: the worker goes on in an incarnation of an earlier coordinator.
  void welcome(WorkerId worker, const Admitted& admitted, bool is_adopted);
  // Admits and welcomes it. False: it is refused.
  bool admit_evaluator(const protocol::Join& join);
  void welcome_all();
  // If the servers lack the first parameters, this names a worker to them, and asks that worker.
  void welcome_initialiser();

  void readmit_all(const std::string& why);  // All workers join again.
  void refuse(NodeId node, const std::string& why);

 private:
  Status check(WorkerId worker, const protocol::Join& join);
  void welcome(NodeId node);
  void restore(std::uint32_t server, const protocol::Configure& configure);

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  Roster& roster_;
  Strategy& strategy_;
  const FailureDetector& detector_;
  core::RunStats& stats_;
  // [servers] The number of the last ping before the server got its part of the checkpoint.
  std::vector<std::optional<std::uint64_t>> restored_at_;
};

}  // namespace paceline::parameter_server
