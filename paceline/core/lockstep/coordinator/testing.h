#pragma once

#include "paceline/core/lockstep/coordinator/training.h"
#include "paceline/core/testing.h"

namespace paceline::core::lockstep {

// The run that a part reads. Each test builds its own part. Three local workers wait at step 5, and
// share batches of 12 equally.
class PartsTest : public ::testing::Test {
 protected:
  static constexpr WorkerId kMain{0}, kSecond{1}, kThird{2};

  PartsTest() {
    wait(std::chrono::seconds(1));
    run.progress.set_units(12);
    job.plan.mode = protocol::Mode::Exact;
    for (const WorkerId worker : {kMain, kSecond, kThird}) {
      run.enroll(worker, job.script);
      run.liveness.heard(worker);
      run.roster.take(worker, at_step(5));
      job.plan.shares[worker] = 4;
    }
    run.progress.begin(run.out.now());
    run.progress.enter({0, 10});
    run.move_to(lead);
  }

  static protocol::Report at_step(std::uint64_t step, std::uint64_t released = 0) {
    return {
        .released = released,
        .position = {.step = step, .trained = {{0, 12 * step}}, .weights = step, .optimizer = step},
        .until = 10};
  }
  void wait(Duration time) { run.out.begin(run.out.now() + time, outputs); }
  void excuse(WorkerId worker) {
    run.roster.apply(worker, StandingEvent::Excuse);
    run.roster.assign(worker, run.roster.next_round());
  }
  // Each position takes 10 ms.
  void measure(WorkerId worker) {
    for (int i = 0; i < 5; ++i)
      run.step_times.observe(worker, {.units = 4, .step_nanoseconds = 40'000'000}, 3,
                             Traffic::Gradients);
  }
  template <typename Message>
  std::vector<Message> sent_to(WorkerId worker) const {
    std::vector<Message> found;
    for (const Send& send : testing::all_of<Send>(outputs)) {
      const auto* message = std::get_if<Message>(&send.message);
      if (message != nullptr && send.to == worker_node(worker)) found.push_back(*message);
    }
    return found;
  }

  const protocol::Position lead = at_step(5).position;
  HeapPool pool;
  Outputs outputs;
  RunState run{{.workers = 3}, pool};
  Job job{{.tensors = {{"w", {10}}}, .units = 12, .capacity = 12, .epoch_steps = 10}, run};
};

}  // namespace paceline::core::lockstep
