#include "paceline/runtime/child/gpu_failure.h"

#include "paceline/base/text.h"
#include "paceline/os/self.h"

namespace paceline::runtime {
namespace {

std::filesystem::path failure_file(const Job& job) {
  return std::filesystem::path(job.sockets) / "gpu-failed";
}

// The script would raise this error at its next wait for the GPU. But our kernel has no result, so
// the process cannot go on until then.
void report_failed_assert(RunProcess& process, const Error& error) {
  const std::string why =
      cat(error.what,
          ". A kernel of the script has failed, as it does for an index that is "
          "out of range. CUDA_LAUNCH_BLOCKING=1 shows its line");
  os::print_stacks();
  process.log(core::Level::Error, why);
  process.send(cluster::ScriptRaised{.why = why});
  process.send(core::Stop{ExitCode::Failed, why});
}

void report_gpu_failure(RunProcess& process, const Error& error) {
  if (error.code == Code::InvalidArgument) return report_failed_assert(process, error);
  static_cast<void>(store::write_file(failure_file(process.job()), ""));
  const std::string why = cat("its device has failed: ", to_string(error));
  process.log(core::Level::Error, why);
  if (process.self().role == Role::Worker) {
    process.send(cluster::DeviceFailed{});
    process.send(core::Stop{ExitCode::Failed, why});
  } else {
    process.send(Notice{.text = cat(to_string(process.self()), " is lost, because ", why),
                        .is_warning = true});
  }
}

}  // namespace

GpuFailureReporter::GpuFailureReporter(RunProcess& process) {
  live_processor().on_failure(
      [&process](const Error& error) { report_gpu_failure(process, error); });
}

GpuFailureReporter::~GpuFailureReporter() { live_processor().on_failure(nullptr); }

bool has_gpu_failed(const Job& job) { return !store::is_missing(failure_file(job)); }

}  // namespace paceline::runtime
