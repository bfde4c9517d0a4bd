#include "paceline/lockstep/coordinator/state/run_state.h"

#include <algorithm>

namespace paceline::lockstep {
namespace {

PlannerInput planner_input_of(const Options& options, const protocol::Enroll& script,
                              const protocol::PartRule& rule) {
  const Layout layout(script.tensors);
  const auto first = std::ranges::find(script.tensors, TensorKind::Trained, &Tensor::kind);
  const auto first_size = static_cast<double>(first == script.tensors.end() ? 0 : first->size());
  return {
      .batch = batching_of(script, rule),
      .float32_bytes = static_cast<double>(layout.size() * sizeof(float)),
      .lossless_bytes = static_cast<double>((layout.lossless() - layout.header()) * sizeof(float)),
      .has_bfloat16_weights = script.bf16_share == 1,
      .first_share = first_size / static_cast<double>(layout.size()),
      .buckets = static_cast<double>(layout.buckets()),
      .epoch_steps = script.epoch_steps,
      .user = choices_of(options, script)};
}

}  // namespace

UserChoices choices_of(const Options& options, const protocol::Enroll& script) {
  return {.merges = options.merges,
          .merge_steps = options.merge_steps,
          .forces_sharing = options.forces_sharing,
          .must_split = script.must_split || options.must_split,
          .is_exact = options.is_exact,
          .compression = options.compression};
}

Job::Job(const protocol::Enroll& first, const RunState& run)
    : script(first), planner_input(planner_input_of(run.options, first, run.progress.rule())) {}

void RunState::move_to(const protocol::Position& position) {
  progress.move_to(position, out.real_time());
  findings.judge(position);
}

std::optional<Candidate> RunState::candidate(WorkerId member, const sync::Batching& batch) const {
  if (!links.is_known(member)) return std::nullopt;
  const protocol::Enroll& script = roster.at(member).script;
  Candidate found = step_times.describe(member, batch);
  found.link = links.of(member);
  found.is_remote = roster.is_remote(member);
  found.is_main = member == roster.main();
  // Several iterations run the script's loop more often than alone, so they are the last resort.
  const bool must_accumulate = script.can_accumulate && !roster.covers_a_batch(progress.rule());
  found.capacity = must_accumulate ? batch.samples : script.capacity;
  return found;
}

}  // namespace paceline::lockstep
