#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"

namespace paceline::core {

inline constexpr std::size_t kMaxFailures = 1000;
inline constexpr std::size_t kMaxFailureText = 2000;  // bytes

Failure failure_of(NodeId node, FailureCause cause, std::string_view text);
Failure failure_of(const ProcessDied& died);
// Adds the failure to the list, which keeps only the first and the last ones of a long run.
void add_failure(RunStats& stats, Failure failure);
// The run kills a process that hangs, and that death is not a second failure. Returns true if
// `death` is the end of the hang in `known`, and notes it there.
bool absorbs(Failure& known, const Failure& death);

// Returns true if the user has pressed Ctrl+C twice, and does not want to wait for the model.
bool is_forced_stop(const Stop& first, const Stop& second);
Stop forced_stop();

inline constexpr std::string_view kGoesBack = "the run goes back";
// Returns the warning of a run that drops training. It begins with kGoesBack. For example, `to` is
// "step 100", and `dropped` is "33 steps".
std::string going_back(std::string_view to, std::string_view dropped, std::string_view why);

}  // namespace paceline::core
