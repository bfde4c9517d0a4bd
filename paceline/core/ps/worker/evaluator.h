#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "paceline/core/io.h"

namespace paceline::core::ps {

struct EvaluatorOptions {
  std::string coordinator;       // This is the coordinator's address.
  std::uint64_t process_id = 1;  // Each process draws this id, which is not 0.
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

  Outputs step(Time now, const Input& input);
  void step(Time now, const Input& input, Outputs& outputs);  // It appends to `outputs`.

 private:
  struct Task {
    protocol::Evaluate what;
    std::vector<Payload> parameters;  // A shard that has not arrived is null.
  };
  struct Early {
    NodeId from;
    protocol::Parameters parameters;
    Payload payload;
  };

  void on(const Started&);
  void on(const Received& received);
  void on(const PeerUp& up);
  void on(const PeerDown& down);
  void on(const TimerFired& fired);
  void on(const Measured& measured);
  void on(const StopRequested& stop);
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
  void send(NodeId to, protocol::Message message, Payload payload = nullptr);

  EvaluatorOptions options_;
  Outputs out_;
  Time now_{};
  bool stopped_ = false;
  bool coordinator_up_ = false;
  Time asked_{};
  std::uint64_t attempt_ = 0;
  static constexpr std::size_t kMaxWaiting = 6;
  std::uint64_t skipped_ = 0;                  // Requests below this number are skipped.
  std::vector<protocol::Shard> shards_;        // It is empty before the Welcome.
  std::deque<Task> tasks_;                     // They are sorted by number.
  std::vector<Early> early_;                   // These arrived before their request.
  std::optional<protocol::Evaluated> answer_;  // A repeated request gets it again.
  std::optional<protocol::Evaluate> measuring_;
};

}  // namespace paceline::core::ps
