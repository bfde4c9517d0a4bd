#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "paceline/core/outbox.h"

namespace paceline::parameter_server {

struct EvaluatorOptions {
  std::string coordinator;       // The coordinator's address.
  std::uint64_t process_id = 1;  // Random id of the process, never 0.
  std::uint64_t parameter_count = 0;
  Duration retry = std::chrono::seconds(1);
};

// The evaluator measures versions of the model on the test set while training continues.
//
// Invariants:
//   (1) it measures one version at a time, in the order of the requests;
//   (2) at most kMaxWaiting versions wait;
//   (3) it never begins a version that a later request has skipped.
class Evaluator {
 public:
  explicit Evaluator(EvaluatorOptions options);

  core::Outputs step(Time now, const core::Input& input,
                     core::Outputs outputs = {});  // Appends to `outputs`.

 private:
  struct Task {
    protocol::Evaluate what;
    std::vector<Payload> parameters;  // Null for a shard that has not arrived.
  };
  struct Early {
    NodeId from;
    protocol::Parameters parameters;
    Payload payload;
  };

  void on(const core::Started&);
  void on(const core::Received& received);
  void on(const core::PeerUp& up);
  void on(const core::PeerDown& down);
  void on(const core::TimerFired& fired);
  void on(const core::Measured& measured);
  void on(const core::StopRequested& stop);
  template <typename Other>
  void on(const Other&) {}  // An evaluator ignores all other inputs.

  void take(NodeId from, const protocol::Welcome& welcome);
  void take(NodeId from, const protocol::Expelled& expelled);
  void take(NodeId from, const protocol::Evaluate& evaluate);
  void take(NodeId from, const protocol::Parameters& parameters, const Payload& payload);
  void take(NodeId from, const protocol::Ping& ping);
  void take(NodeId from, const protocol::Pong& pong);
  void take(NodeId from, const protocol::Finish& finish);

  void join();
  void measure_next();
  void stop(ExitCode exit_code, const std::string& why);

  EvaluatorOptions options_;
  core::Outbox out_;
  bool stopped_ = false;
  bool coordinator_up_ = false;
  Time asked_{};
  std::uint64_t attempt_ = 0;
  static constexpr std::size_t kMaxWaiting = 6;
  std::uint64_t skipped_ = 0;                  // Number below which requests are skipped.
  std::vector<protocol::Shard> shards_;        // Empty before the Welcome.
  std::deque<Task> tasks_;                     // Sorted by number.
  std::vector<Early> early_;                   // Parameters that arrived before their request.
  std::optional<protocol::Evaluated> answer_;  // Kept for a repeated request.
  Payload answer_weights_;                     // Null unless its request wants them.
  std::optional<protocol::Evaluate> measuring_;
  std::vector<Payload> measuring_parameters_;  // Empty unless the request wants the weights.
};

}  // namespace paceline::parameter_server
