#pragma once

#include <cstddef>
#include <cstdint>

#include "paceline/algo/compression/sparse.h"

// The C functions that belong to neither engine. Their definitions explain them.
extern "C" {

// Describes the library as JSON. Python takes all signatures from here.
//
//   {"functions": {"paceline_refuse": {"result": "void", "arguments": ["int", "char*"]}},
//    "records": {"PartRule": {"multiple": 1, ...}},
//    "layouts": {"Run": {"size": 16, "fields": {"count": {"offset": 8, "type": "uint32"}, ...}}}}
const char* paceline_interface();

// library.cc
void paceline_out_of_memory(int to_agent, std::uint64_t samples);
void paceline_device_failed(int to_agent, const char* error, std::uint64_t training,
                            std::uint64_t step, std::uint64_t begin, std::uint64_t end);
void paceline_refuse(int to_agent, const char* why);
int paceline_is_main();
int paceline_status(const char* file, char* text, std::size_t size);

// sparse.cc
int paceline_sparse_merge(const paceline::compression::sparse::Run* runs, std::size_t run_count,
                          float* base, std::size_t size,
                          const paceline::compression::sparse::Term* terms, std::size_t term_count,
                          std::uint32_t depth, std::uint32_t groups, std::byte* out,
                          std::size_t threads);

// telemetry.cc
void paceline_telemetry_add(const char* name, std::uint64_t step, double value, double weight);
void paceline_telemetry_describe(const char* device, std::uint64_t memory_bytes,
                                 std::uint64_t memory_total_bytes, std::uint64_t total_steps,
                                 std::uint64_t epoch_steps, std::uint64_t first_step,
                                 std::uint64_t step_batches);
void paceline_telemetry_flush();

// watchdog.cc
int paceline_watchdog_mark(int kind);
int paceline_watchdog_stack_signal();
int paceline_watchdog_await_interrupt();
void paceline_watchdog_stacks_are_logged();
void paceline_watchdog_release();

}  // extern "C"
