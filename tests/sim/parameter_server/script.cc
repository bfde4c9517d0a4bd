#include "tests/sim/parameter_server/script.h"

#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::sim {

void run_as_script(TestScenario& scenario, ScriptOptions script) {
  parameter_server::CoordinatorOptions& run = scenario.run;
  script.lr = static_cast<float>(run.lr);
  script.optimizer = std::exchange(run.optimizer, {});
  scenario.dataset_size =
      (scenario.dataset_size + script.positions - 1) / script.positions * script.positions;
  scenario.script = std::move(script);
  run.stream_unit = parameter_server::StreamUnit::Batches;
  run.samples = 0;
  run.batch_size = 1;
  run.lr = 1;
  run.schedule = {};
  run.code.clear();
  run.evaluation.enabled = run.evaluation.stop_at_target = false;
  run.evaluation.every_samples = 0;
  run.evaluation.target_accuracy.reset();
}

Script::Script(const TestScenario& scenario, std::uint32_t rank, core::GradientSource& source)
    : options_(*scenario.script), trainer_(source, scenario.dataset_size), info_(trainer_.info()) {
  if (rank < options_.breaks_after.size()) breaks_after_ = options_.breaks_after[rank];
  info_.reads_ahead = options_.reads_ahead;
  info_.optimizer_configs = {options_.optimizer};
  info_.start =
      cat(R"({"epoch": 0, "step": 0, "batch_size": null, "batch_positions": )", options_.positions,
          R"(, "has_position": )", options_.has_position ? "true" : "false", R"(, "may_count": )",
          options_.may_count ? "true}" : "false}");
  info_.max_steps = options_.max_steps;
}

// The loader stops at the end of the epoch. It waits for more batches as long as some are free.
bool Script::can_begin(std::uint64_t position, const protocol::Lease& lease) const {
  if (options_.positions > 1) return true;  // The loader guesses its next parts.
  std::optional<std::uint64_t> ahead;
  for (const protocol::Range& range : lease.samples.ranges) {
    for (std::uint64_t each = range.begin; each < range.begin + range.count; ++each) {
      if (each == position) ahead = 0;
      if (!ahead) continue;
      const bool is_next_epoch = each / info_.dataset_size > position / info_.dataset_size;
      if (is_next_epoch || (*ahead)++ == options_.reads_ahead) return true;
    }
  }
  // A batch that is not in the lease any more went to another worker. Its result is not used.
  return !ahead || !lease.more;
}

bool Script::ends_before(std::uint64_t position) const {
  return position >= options_.end(info_.dataset_size) || trained_ == breaks_after_;
}

void Script::initial_parameters(std::span<float> parameters) {
  trainer_.initial_parameters(parameters);
}

Result<parameter_server::BatchResult> Script::compute_gradient(
    const parameter_server::BatchRequest& batch, parameter_server::ConstShards parameters,
    parameter_server::Shards gradient) {
  PACELINE_CHECK(batch.begin % options_.positions + batch.count <= options_.positions,
                 "a script trains one batch at a time");
  ++trained_;
  auto result = trainer_.compute_gradient(batch, parameters, gradient);
  if (result) result->hyperparameters = {{options_.lr, info_.optimizer_configs.front()}};
  return result;
}

}  // namespace paceline::sim
