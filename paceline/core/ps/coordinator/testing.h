#pragma once

#include "paceline/algo/sync/registry.h"
#include "paceline/core/ps/coordinator/coordinator.h"
#include "paceline/core/ps/sample_stream.h"
#include "paceline/core/testing.h"

namespace paceline::core::ps::coordinator_test {

using namespace testing;
using ::testing::Contains;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Not;
using ::testing::SizeIs;

inline protocol::Range first_range(const protocol::Lease& lease) {
  return lease.samples.ranges.at(0);
}

// The test speaks for two servers and `workers` workers, and reaches each part through the
// coordinator.
class CoordinatorTest : public ::testing::Test {
 protected:
  void make(const std::string& policy, std::uint32_t workers = 2, std::uint64_t samples = 12) {
    options_.workers = workers;
    options_.servers = 2;
    options_.samples = samples;
    coordinator_.emplace(options_, *sync::make_policy(policy));
    step(Started{});
  }
  // The last model is written at once.
  Outputs step(const Input& input) {
    Outputs outputs = coordinator_->step(now_, input);
    const auto saves = all_of<Save>(outputs);
    if (saves.empty() || saves.back().when == Save::When::Running) return outputs;
    EXPECT_THAT(sent<protocol::Finish>(outputs), IsEmpty()) << "somebody may have to save it again";
    std::ranges::move(coordinator_->step(now_, Saved{}), std::back_inserter(outputs));
    return outputs;
  }
  Outputs say(NodeId node, protocol::Message message) {
    return step(from(node, std::move(message)));
  }

  Outputs step_in(NodeId node, protocol::Message message) {  // on a new link
    step(PeerUp{node});
    return say(node, std::move(message));
  }

  void servers_in() {
    for (std::uint32_t s = 0; s < 2; ++s) {
      step(PeerUp{server_node(s)});
      say(server_node(s), protocol::Register{10 + s, "s"});
    }
  }
  void evaluator_in() {
    step(PeerUp{kEvaluator});
    say(kEvaluator, protocol::Join{7, 1, 10});
  }
  Outputs join(std::uint32_t worker, std::uint64_t process_id = 1, std::uint64_t attempt = 1) {
    step(PeerUp{worker_node({worker})});
    return say(worker_node({worker}), joining(process_id, attempt));
  }
  static protocol::Join joining(std::uint64_t process_id, std::uint64_t attempt,
                                std::uint64_t floats = 10, std::uint64_t samples = 100) {
    return {process_id, attempt, floats, samples, {{"w", {floats}}}, ""};
  }
  // All in; the outputs of the start.
  Outputs start() {
    servers_in();
    for (std::uint32_t w = 0; w < options_.workers; ++w) join(w, 100 + w);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    Outputs outputs;
    for (std::uint32_t w = 0; w < options_.workers; ++w) {
      outputs = say(worker_node({w}), protocol::Ready{Incarnation{1} + w});
    }
    return outputs;
  }
  Outputs held(const PushId& push, std::uint64_t samples = 2) {
    const protocol::Held report{.push = push, .samples = samples, .failed = samples == 0 ? 2U : 0U};
    say(server_node(0), report);
    return say(server_node(1), report);
  }
  // A server's part of a checkpoint.
  Outputs give(std::uint32_t server, Version version, Step number = 1) {
    return step(from(server_node(server), protocol::ShardState{number, version},
                     payload_of({1, 2, 3, 4, 5})));
  }
  // Both servers' parts, once the run is ending.
  Outputs give_the_model(Version version) {
    give(0, version);
    return give(1, version);
  }
  const RunStats& stats() const { return coordinator_->stats(); }

  CoordinatorOptions options_{.batch_size = 2};
  std::optional<Coordinator> coordinator_;
  Time now_{};
};

}  // namespace paceline::core::ps::coordinator_test
