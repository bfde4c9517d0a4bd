#include "paceline/runtime/gpu_failure.h"

#include "paceline/base/text.h"

namespace paceline::runtime {
namespace {

std::filesystem::path failure_file(const Job& job) {
  return std::filesystem::path(job.sockets) / "gpu-failed";
}

void report_gpu_failure(RunProcess& process, const Error& error) {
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
