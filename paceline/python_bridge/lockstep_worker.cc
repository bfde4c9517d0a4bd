#include "paceline/python_bridge/lockstep_worker.h"

#include "paceline/protocol/validate.h"
#include "paceline/python_bridge/description.h"
#include "paceline/runtime/worker/worker_gpu.h"

namespace paceline::python_bridge {
namespace {

Result<protocol::Enroll> enroll_of(const nlohmann::json& description) {
  protocol::Enroll script{.process_id = runtime::draw_process_id(),
                          .tensors = tensors_of(description),
                          .untrained = description.at("untrained"),
                          .global_batch = description.at("global_batch"),
                          .min_part = description.at("min_part"),
                          .grain = description.at("grain"),
                          .capacity = description.at("capacity"),
                          .epoch_steps = description.at("epoch_steps"),
                          .last_step = description.at("last_step"),
                          .samples = description.at("samples"),
                          .must_split = description.at("must_split"),
                          .scales_loss = description.at("scales_loss")};
  description.at("can_accumulate").get_to(script.can_accumulate);
  description.at("checked_batch").get_to(script.checked_batch);
  description.at("bf16_share").get_to(script.bf16_share);
  description.at("phase").get_to(script.phase);
  description.at("auditing").get_to(script.auditing);
  script.batching = description.at("batching").dump();
  script.profile = profile_of(description);
  if (const std::string_view problem = protocol::validate(script); !problem.empty())
    return invalid(cat("the script has ", problem));
  return script;
}

}  // namespace

Result<std::unique_ptr<LockstepWorker>> LockstepWorker::join(const std::string& description) {
  return with_description(
      description, [](const nlohmann::json& given) -> Result<std::unique_ptr<LockstepWorker>> {
        auto script = enroll_of(given);
        if (!script) return fail(script.error());
        auto worker = std::make_unique<LockstepWorker>(worker_of(given));
        if (auto ok = worker->start(*std::move(script), memory_of(given), device_of(given)); !ok)
          return fail(ok.error());
        return worker;
      });
}

Status LockstepWorker::start(protocol::Enroll script, core::OwnMemory own,
                             const core::ModelDevice& device) {
  if (auto ok = process_.begin(); !ok) return ok;
  const core::HostLoad load{.parameters = lockstep::model_bytes_of(script) / sizeof(float),
                            .merges = process_.config().sync.merge,
                            .forces_sharing = process_.config().sync.force_sharing,
                            .own = own};
  if (auto ok = process_.check_memory(load); !ok) return ok;
  const bool may_exchange =
      process_.job().all_workers > 1 || process_.job().is_open || load.forces_sharing;
  if (may_exchange) runtime::use_model_gpu(process_, device, false);
  step_floor_ = store::step_floor(process_.config(), {embedded_.local});
  process_.make_driver({.save = process_.model_cache()});
  const MutexLock lock(mutex_);
  worker_ = std::make_unique<Worker>(
      lockstep::WorkerOptions{.coordinator = process_.address_of(kCoordinator),
                              .script = std::move(script),
                              .seed = process_.config().run.seed,
                              .keeps_origin = process_.job().is_open},
      process_.pool(), process_.processor());
  thread_ = std::thread([this] { drive(); });
  return {};
}

Status LockstepWorker::begin_phase(const std::string& description) {
  auto script = with_description(description, enroll_of);
  if (!script) return fail(script.error());
  const MutexLock lock(mutex_);
  worker_->link().set_time(process_.now());
  worker_->begin_phase(*std::move(script));
  ready_from_ = kNothingReady;
  post(core::TimerFired{core::TimerId::Wake});
  return {};
}

}  // namespace paceline::python_bridge
