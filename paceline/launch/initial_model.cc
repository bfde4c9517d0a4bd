#include "paceline/launch/initial_model.h"

#include "paceline/base/text.h"
#include "paceline/store/checkpoint.h"
#include "paceline/store/run_folder.h"

namespace paceline::launch {

Result<std::string> find_initial_run(const store::RunSpec& config) {
  const auto run = store::find_run(config.run.dir, config.model.init_from);
  if (!run) return fail_at(run.error(), "model.init_from");
  return store::absolute_path(run->path);
}

// Other weights than the trained ones would be a silent surprise, so any damage is an error.
Result<std::shared_ptr<const core::Checkpoint>> read_initial_model(const store::RunSpec& config) {
  if (config.model.init_from.empty()) return nullptr;
  const auto run = find_initial_run(config);
  if (!run) return fail(run.error());
  Status whole;
  auto model = store::read_trained_model({*run}, [&](const Error& damage) {
    whole = fail(damage.code, damage.what, "delete it to use the run's other model", damage.where);
  });
  return whole || !model ? model : fail(whole.error());
}

Status check_initial_model(const store::RunSpec& config, std::span<const Tensor> tensors) {
  const auto model = read_initial_model(config);
  if (!model) return fail(model.error());
  const Status same = *model ? core::has_tensors(**model, tensors) : Status{};
  if (same) return {};
  return invalid(cat("the run ", config.model.init_from, " has another model: ", same.error().what),
                 "use the same layers, inputs and classes, or leave out --init-from",
                 "model.init_from");
}

}  // namespace paceline::launch
