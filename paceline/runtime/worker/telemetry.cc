#include "paceline/runtime/worker/telemetry.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "paceline/os/self.h"
#include "paceline/protocol/validate.h"

namespace paceline::runtime {
namespace {

constexpr std::ptrdiff_t kMetricsInMessage = 256;

const protocol::Message* message_to_coordinator(const core::Output& output) {
  const auto* send = std::get_if<core::Send>(&output);
  return send != nullptr && send->to == kCoordinator ? &send->message : nullptr;
}

bool is_goodbye(const core::Output& output) {
  const protocol::Message* message = message_to_coordinator(output);
  return std::holds_alternative<core::Stop>(output) ||
         std::get_if<protocol::Goodbye>(message) != nullptr ||
         std::get_if<protocol::Failed>(message) != nullptr;
}

}  // namespace

// A script may log while its process exits, so the object is never destroyed.
TelemetrySender& TelemetrySender::instance() {
  static auto* const sender = new TelemetrySender;
  return *sender;
}

void TelemetrySender::add(protocol::Metric metric) {
  if (!protocol::validate(metric).empty()) return;
  const MutexLock lock(mutex_);
  if (metrics_.size() < kMaxQueued) metrics_.push_back(std::move(metric));
}

void TelemetrySender::describe(protocol::Telemetry worker) {
  if (!protocol::validate(worker).empty()) return;
  const MutexLock lock(mutex_);
  worker_ = std::move(worker);
}

// No peer sends a worker a Telemetry, so one can serve as the request.
void TelemetrySender::flush() {
  const MutexLock lock(mutex_);
  if (post_) post_(core::Received{kCoordinator, protocol::Telemetry{}, {}});
}

void TelemetrySender::attach(std::function<void(core::Input)> post) {
  const MutexLock lock(mutex_);
  post_ = std::move(post);
}

core::Outputs TelemetrySender::step(
    Time now, const core::Input& input,
    const std::function<core::Outputs(Time, const core::Input&)>& role,
    const net::Counters& counters) {
  const auto* received = std::get_if<core::Received>(&input);
  const bool is_request =
      received != nullptr && std::holds_alternative<protocol::Telemetry>(received->message);
  core::Outputs outputs = is_request ? core::Outputs{} : role(now, input);

  const auto* up = std::get_if<core::PeerUp>(&input);
  const auto* down = std::get_if<core::PeerDown>(&input);
  if ((up != nullptr && up->node == kCoordinator) ||
      (down != nullptr && down->node == kCoordinator)) {
    is_linked_ = up != nullptr;
    is_introduced_ = false;
  }
  if (!is_introduced_) {
    is_introduced_ = is_linked_ && std::ranges::any_of(outputs, message_to_coordinator);
    return outputs;
  }
  const auto goodbye = std::ranges::find_if(outputs, is_goodbye);
  if (now < due_ && !is_request && goodbye == outputs.end()) return outputs;
  due_ = now + kInterval;
  core::Outputs added = take(counters);
  outputs.insert(goodbye, std::move_iterator(added.begin()), std::move_iterator(added.end()));
  return outputs;
}

core::Outputs TelemetrySender::take(const net::Counters& counters) {
  protocol::Telemetry telemetry;
  std::vector<protocol::Metric> metrics;
  {
    const MutexLock lock(mutex_);
    telemetry = worker_;
    metrics.swap(metrics_);
  }
  if (telemetry.memory_total_bytes == 0) {
    const os::MemoryUse use = os::memory_use();
    telemetry.memory_bytes = use.resident_bytes;
    telemetry.memory_total_bytes = use.total_bytes;
  }
  // Payloads in shared memory pass no socket.
  telemetry.sent_bytes = std::max(counters.bytes_out.load(), counters.payload_bytes_out.load());
  telemetry.received_bytes = std::max(counters.bytes_in.load(), counters.payload_bytes_in.load());
  core::Outputs outputs;
  for (auto next = metrics.begin(); outputs.empty() || next != metrics.end();) {
    const auto first = next;
    next += std::min(kMetricsInMessage, metrics.end() - next);
    telemetry.metrics.assign(first, next);
    outputs.emplace_back(core::Send{kCoordinator, telemetry, nullptr});
  }
  return outputs;
}

}  // namespace paceline::runtime
