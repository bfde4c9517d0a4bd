#include "paceline/runtime/server/placed_server.h"

#include <algorithm>
#include <thread>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/runtime/child/gpu_offer.h"
#include "paceline/runtime/child/kernel_check.h"

namespace paceline::runtime {
namespace {

constexpr Duration kLookForOffer = std::chrono::milliseconds(250);
constexpr Duration kReportPlace = std::chrono::seconds(2);  // A new coordinator needs it again.

bool is_for_coordinator(const core::Output& output) {
  const auto* send = std::get_if<core::Send>(&output);
  return send != nullptr && send->to == kCoordinator;
}

}  // namespace

core::Outputs PlacedServer::step(Time now, const core::Input& input) {
  core::Outputs outputs = server_.step(now, input);
  const std::string before = place_;
  if (!is_decided_ && server_.is_configured() && now >= due_) {
    if (process_.config().cluster.processor == core::ProcessorChoice::Auto)
      due_ = now + kLookForOffer;
    decide();
  }
  if (opening_.valid()) finish_opening({});
  if (place_ != before) report_due_ = now;
  if (!place_.empty() && now >= report_due_ && std::ranges::any_of(outputs, is_for_coordinator)) {
    report_due_ = now + kReportPlace;
    const protocol::Telemetry telemetry{.device = place_.substr(0, protocol::kMaxMetricName)};
    outputs.emplace_back(core::Send{kCoordinator, telemetry, nullptr});
  }
  return outputs;
}

void PlacedServer::decide() {
  const store::RunSpec::Cluster& cluster = process_.config().cluster;
  const Job& job = process_.job();
  const std::optional<GpuOffer> offer = read_gpu_offer(job.sockets);
  // Only the offer says which GPU the first worker has, and where NVRTC is.
  if (cluster.processor == core::ProcessorChoice::Gpu && job.workers > 0 && !offer) return;
  const std::uint32_t servers = (cluster.servers + cluster.server_hosts - 1) / cluster.server_hosts;
  const core::PlacementFacts facts{
      .choice = cluster.processor,
      .has_gpu_failed = has_gpu_failed(job),
      .uses_only_kernels = server_.uses_only_kernels(),
      .weights = server_.parameters().size() * servers,
      .servers = servers,
      .workers = std::max(job.all_workers, job.workers),
      .spare_bytes = offer ? std::optional(offer->spare_bytes) : std::nullopt};
  const auto [uses_gpu, reason] = core::place_servers(facts);
  is_decided_ = offer || cluster.processor != core::ProcessorChoice::Auto;
  if (!uses_gpu) return say(cat("the CPU: ", reason), is_decided_);

  const GpuOffer gpu = offer.value_or(GpuOffer{});
  reason_ = reason;
  reserve_ = gpu.reserve;
  // The thread is detached, so that a driver that hangs cannot keep the process from ending.
  std::packaged_task open([gpu] { return open_checked_gpu({.uuid = gpu.uuid}, gpu.torch_folder); });
  opening_ = open.get_future();
  std::thread(std::move(open)).detach();
  // A user who has asked for the GPU expects the first step there.
  if (cluster.processor == core::ProcessorChoice::Gpu)
    finish_opening(from_seconds(cluster.lost_after / 2));
}

void PlacedServer::finish_opening(Duration timeout) {
  if (opening_.wait_for(timeout) != std::future_status::ready) return;
  auto gpu = opening_.get();
  if (!gpu) return say(cat("the CPU: ", to_string(gpu.error())), true);
  (*gpu)->memory().allow(reserve_);
  say(cat("the GPU (", (*gpu)->context().properties().name, "): ", reason_), true);
  live_processor().attach(std::move(*gpu));
}

void PlacedServer::say(const std::string& place, bool is_news) {
  if (std::exchange(place_, place) != place)
    process_.log(core::Level::Info, cat("it computes on ", place));
  if (is_news && process_.self().index == 0)
    process_.send(Notice{cat("the servers compute on ", place)});
}

}  // namespace paceline::runtime
