// python/paceline/_step/telemetry.py reaches the runtime::TelemetrySender through these functions.

#include "paceline/runtime/telemetry.h"

#include <cstdint>

#include "paceline/python_bridge/interface.h"

using paceline::runtime::TelemetrySender;

extern "C" {

void paceline_telemetry_add(const char* name, std::uint64_t step, double value, double weight) {
  TelemetrySender::instance().add({name, step, value, weight});
}

void paceline_telemetry_describe(const char* device, std::uint64_t memory_bytes,
                                 std::uint64_t memory_total_bytes, std::uint64_t total_steps,
                                 std::uint64_t epoch_steps, std::uint64_t first_step,
                                 std::uint64_t step_batches) {
  TelemetrySender::instance().describe({.device = device,
                                        .memory_bytes = memory_bytes,
                                        .memory_total_bytes = memory_total_bytes,
                                        .total_steps = total_steps,
                                        .epoch_steps = epoch_steps,
                                        .first_step = first_step,
                                        .step_batches = step_batches});
}

void paceline_telemetry_flush() { TelemetrySender::instance().flush(); }

}  // extern "C"
