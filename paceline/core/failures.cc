#include "paceline/core/failures.h"

#include <utility>

#include "paceline/base/text.h"

namespace paceline::core {

Failure failure_of(NodeId node, FailureCause cause, std::string_view text) {
  return {.node = node, .cause = cause, .text = std::string(text.substr(0, kMaxFailureText))};
}

void add_failure(RunStats& stats, Failure failure) {
  std::vector<Failure>& all = stats.failures;
  if (all.size() >= kMaxFailures) all.erase(all.begin() + kMaxFailures / 2);
  all.push_back(std::move(failure));
}

Failure failure_of(const ProcessDied& died) {
  return {.node = died.node,
          .cause = died.out_of_memory ? FailureCause::Memory
                   : died.signal != 0 ? FailureCause::Signal
                                      : FailureCause::Exit,
          .signal = died.signal,
          .exit_code = died.exit_code,
          .text = died.cause};
}

bool absorbs(Failure& known, const Failure& death) {
  if (known.cause != FailureCause::Hang || known.signal != 0) return false;
  known.signal = death.signal;
  return true;
}

bool is_forced_stop(const Stop& first, const Stop& second) {
  return first.exit_code == ExitCode::Interrupted && second.exit_code == ExitCode::Interrupted;
}

Stop forced_stop() { return {ExitCode::Interrupted, "Ctrl+C once more: the model is not saved"}; }

std::string going_back(std::string_view to, std::string_view dropped, std::string_view why) {
  return cat(kGoesBack, " to ", to, " and drops ", dropped, ", because ", why);
}

}  // namespace paceline::core
