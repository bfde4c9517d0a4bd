#pragma once

#include <cstdint>
#include <filesystem>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/monitoring/report/report.h"

// `paceline demo` starts each of its runs as a real `paceline train`, and watches it from outside.
namespace paceline::cli {

struct DemoFault {
  double progress = 0;  // Share of the run after which the fault begins.
  std::uint32_t worker = 0;
  std::optional<Duration> stall = {};  // Time for which the worker is frozen. Null kills it.
};

struct DemoRun {
  std::string label;
  std::vector<std::string> options;    // For `paceline train`.
  std::vector<DemoFault> faults = {};  // Sorted by progress.
};

struct DemoResult {
  monitoring::ReportRun run;
  std::vector<std::string> faults;  // A very short run may end before its faults.
};

// Trains in the new `folder`, and shows `title` with a progress bar on standard error. Returns
// Code::Cancelled if a stop signal is pending. No process of the run outlives the call.
Result<DemoResult> train_for_demo(const DemoRun& run, const std::filesystem::path& config,
                                  const std::filesystem::path& folder, const std::string& title);

}  // namespace paceline::cli
