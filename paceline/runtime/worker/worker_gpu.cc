#include "paceline/runtime/worker/worker_gpu.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/runtime/child/gpu_failure.h"
#include "paceline/runtime/child/gpu_offer.h"
#include "paceline/runtime/child/kernel_check.h"

namespace paceline::runtime {
namespace {

// What share_model_gpu() has yet to do.
struct Sharing {
  GpuOffer offer;
  std::string folder;  // Empty unless this worker makes its host's offer.
  bool keeps_vectors = false;

  void carry_out(std::uint64_t free, std::uint64_t reserve) {
    cuda::Gpu* const gpu = live_processor().gpu();
    if (gpu != nullptr) offer.uuid = gpu->context().properties().uuid;
    if (gpu != nullptr && keeps_vectors) gpu->memory().allow(reserve);
    offer.reserve = reserve;
    offer.spare_bytes = free - std::min(free, reserve);
    if (!folder.empty()) write_gpu_offer(folder, offer);
  }
};

std::optional<Sharing> exchange_sharing(std::optional<Sharing> next) {
  static Mutex mutex;
  static auto& pending = *new std::optional<Sharing>;  // Threads may outlive main().
  const MutexLock lock(mutex);
  return std::exchange(pending, std::move(next));
}

Status attach_gpu(const Job& job, const core::ModelDevice& model) {
  if (live_processor().gpu() != nullptr) return {};  // The script has had an earlier training.
  if (has_gpu_failed(job)) return fail(Code::Unavailable, "the GPU has failed earlier in this run");
  return open_checked_gpu({model.address}, model.torch_folder).map([](auto gpu) {
    live_processor().attach(std::move(gpu));
  });
}

}  // namespace

void use_model_gpu(RunProcess& process, const core::ModelDevice& model, bool has_tables) {
  const core::ProcessorChoice choice = process.config().cluster.processor;
  const Job& job = process.job();
  if (choice == core::ProcessorChoice::Cpu) return;
  if (const Status attached = model.address != nullptr ? attach_gpu(job, model) : Status{};
      !attached) {
    const std::string text = cat("Paceline's own arithmetic for ", to_string(process.self()),
                                 " computes on the CPU: ", to_string(attached.error()));
    process.log(core::Level::Warning, text);
    if (job.local == 0) process.send(Notice{.text = text, .is_warning = true});
  }
  Sharing sharing{.offer = {.torch_folder = model.torch_folder},
                  .folder = job.local == 0 ? job.sockets : "",
                  .keeps_vectors = !has_tables};
  if (choice == core::ProcessorChoice::Gpu) return sharing.carry_out(0, 0);
  if (live_processor().gpu() != nullptr) exchange_sharing(std::move(sharing));
}

void share_model_gpu(std::optional<GpuUsage> usage) {
  std::optional<Sharing> sharing = exchange_sharing(std::nullopt);
  if (!sharing) return;
  const auto memory = live_processor().gpu()->context().memory();
  if (!memory) return;  // The next kernel reports a broken GPU.
  const std::uint64_t used = memory->total - memory->free;
  const auto [peak, held] = usage.value_or(GpuUsage{used, used});
  sharing->carry_out(memory->free, core::reserve_for_script(peak, held));
}

}  // namespace paceline::runtime
