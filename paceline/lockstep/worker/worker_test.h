#pragma once

#include <gtest/gtest.h>

#include "paceline/lockstep/worker/worker.h"

namespace paceline::lockstep {

// Plays the script and the peers of a worker. The model has one weight, and a step two positions.
struct WorkerFixture : ::testing::Test {
  using Mode = protocol::Mode;

  WorkerFixture() { input(core::PeerUp{kCoordinator}); }

  void input(const core::Input& what) {
    for (core::Output& output : worker.step({}, what)) outputs.push_back(std::move(output));
  }
  void receive(protocol::Message message, Payload payload = nullptr, NodeId from = kCoordinator) {
    input(core::Received{from, std::move(message), std::move(payload)});
  }
  template <typename Message>
  std::vector<Message> sent() {  // since the start
    input(core::TimerFired{core::TimerId::Wake});
    std::vector<Message> found;
    for (const core::Output& output : outputs) {
      const auto* send = std::get_if<core::Send>(&output);
      if (send != nullptr && std::holds_alternative<Message>(send->message))
        found.push_back(std::get<Message>(send->message));
    }
    return found;
  }

  // Round n has the step n - 1, and this worker has half of it.
  static protocol::Assign round(std::uint64_t number, Mode mode) {
    const std::uint64_t step = number - 1;
    return {.round = number,
            .mode = mode,
            .step = step,
            .parts = {{step, {2 * step, 1}}},
            .covers = {{2 * step, 2}},
            .route = {.workers = 2}};
  }
  Payload mean_of(float value) {
    return pack({.floats = 3}, std::vector<float>{0, 0, value}, pool);
  }
  void commit(std::uint64_t number, float mean) {
    receive(protocol::Mean{{number}}, mean_of(mean));
    receive(protocol::Commit{{number}, 2});
  }

  Action next() { return worker.loop().next(0, 100); }
  float& shared() { return worker.script().model()[0]; }
  const protocol::Position& position() const { return worker.script().position; }

  HeapPool pool;
  protocol::Enroll script{.tensors = {{"w", {1}}}, .global_batch = 2, .epoch_steps = 100};
  Worker worker{{.script = script}, pool};
  core::Outputs outputs;
};

}  // namespace paceline::lockstep
