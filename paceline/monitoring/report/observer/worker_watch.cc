#include "paceline/monitoring/report/observer/worker_watch.h"

#include <algorithm>
#include <utility>

namespace paceline::monitoring {
namespace {

constexpr std::uint64_t kMaxByteCount = 1ULL << 62U;

Json null_if_zero(std::uint64_t count) { return count > 0 ? Json(count) : Json(); }

}  // namespace

Json worker_states_json(const StateSeconds& totals, double factor) {
  Json json;
  for (std::size_t i = 0; i < kWorkerStates; ++i) json[kWorkerStateNames[i]] = factor * totals[i];
  return json;
}

WorkerWatch::WorkerWatch(double seconds, const Json& before)
    : added_(before.is_null() ? seconds : 0),
      host_(text(before, "host")),
      device_(text(before, "device")),
      memory_bytes_(whole_number(before, "memory_bytes")),
      memory_total_bytes_(whole_number(before, "memory_total_bytes")),
      sent_{whole_number(before, "sent_bytes"), {}},
      received_{whole_number(before, "received_bytes"), {}} {
  for (std::size_t i = 0; i < kWorkerStates; ++i) {
    earlier_[i] = number(field(before, "seconds"), kWorkerStateNames[i]).value_or(0);
  }
}

void WorkerWatch::on_received(double seconds, const protocol::Message& message) {
  heard_ = seconds;
  if (std::holds_alternative<protocol::Enroll>(message) ||
      std::holds_alternative<protocol::Join>(message)) {
    join_requested_ = seconds;
  } else if (const auto* progress = std::get_if<protocol::Progress>(&message)) {
    pulled_bytes_ += std::min(progress->pulled_bytes, kMaxByteCount - pulled_bytes_);
  } else if (std::holds_alternative<protocol::Probe>(message) && probe_bytes_ > 0) {
    seconds_per_byte_ = (seconds - probed_) / (2 * std::exchange(probe_bytes_, 0));
  }
}

void WorkerWatch::on_sent(double seconds, const core::Send& send) {
  if (std::holds_alternative<protocol::Welcome>(send.message)) {
    is_admitted_ = true;
  } else if (const auto* expelled = std::get_if<protocol::Expelled>(&send.message)) {
    is_admitted_ = is_admitted_ && expelled->incarnation != 0;
  } else if (std::holds_alternative<protocol::Probe>(send.message)) {
    probed_ = seconds;
    probe_bytes_ = static_cast<double>(size_of(send.payload));
  }
}

void WorkerWatch::ByteCount::take(std::uint64_t count) {
  if (count == 0 || count > kMaxByteCount) return;
  // An earlier coordinator has counted most of what the first Telemetry reports.
  const std::uint64_t counted = last ? (count < *last ? 0 : *last) : std::min(total, count);
  total = std::min(total + (count - counted), kMaxByteCount);
  last = count;
}

void WorkerWatch::take(const protocol::Telemetry& telemetry) {
  if (!telemetry.device.empty()) {
    device_ = valid_text(telemetry.device, protocol::kMaxMetricName);
    std::ranges::replace_if(
        device_, [](unsigned char c) { return c < 0x20 || c >= 0x7f; }, '?');
  }
  if (telemetry.memory_bytes > 0) memory_bytes_ = telemetry.memory_bytes;
  if (telemetry.memory_total_bytes > 0) memory_total_bytes_ = telemetry.memory_total_bytes;
  sent_.take(telemetry.sent_bytes);
  received_.take(telemetry.received_bytes);
}

bool WorkerWatch::set_present(bool is_present) {
  if (is_present) {
    is_admitted_ = true;
    joined_ = join_requested_;
  }
  if (is_present == std::exchange(is_present_, is_present)) return false;
  steps_ = positions_ = busy_ = {};
  return true;
}

void WorkerWatch::measure(double seconds, const core::WorkerStats& stats) {
  steps_.update(seconds, static_cast<double>(stats.steps));
  positions_.update(seconds, static_cast<double>(stats.applied.samples));
  busy_.update(seconds, to_seconds(stats.busy));
}

// A worker sends a heartbeat at least once a second, but that may queue behind a copy of its model
// and optimizer.
bool WorkerWatch::is_silent(double seconds, double model_bytes) const {
  constexpr double kUsualSilence = 4;
  const double transfer = 2 * 3 * model_bytes * seconds_per_byte_;
  return is_present_ && heard_ && seconds - std::max(*heard_, forgiven_) > kUsualSilence + transfer;
}

StateSeconds WorkerWatch::with_earlier(StateSeconds totals) const {
  for (std::size_t i = 0; i < kWorkerStates; ++i) totals[i] += earlier_[i];
  return totals;
}

WorkerWatch::Rates WorkerWatch::rates() const {
  return {steps_.per_second(), positions_.per_second(), busy_.per_second()};
}

Json WorkerWatch::to_json(double seconds) const {
  return {{"device", or_null(device_)},
          {"memory_bytes", null_if_zero(memory_bytes_)},
          {"memory_total_bytes", null_if_zero(memory_total_bytes_)},
          {"sent_bytes", null_if_zero(sent_.total)},
          {"received_bytes", null_if_zero(std::max(received_.total, pulled_bytes_))},
          {"heard_seconds", heard_ ? Json(std::max(0.0, seconds - *heard_)) : Json()}};
}

}  // namespace paceline::monitoring
