#include "paceline/parameter_server/coordinator/membership/failure_log.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::core::ps {

void FailureLog::note(Failure failure) {
  RunStats& stats = metrics_.stats();
  const bool is_worker = failure.node.role == Role::Worker;
  failure.at = metrics_.since_start();
  if (is_worker) failure.at_step = stats.workers[failure.node.index].steps;
  // The agent tells the user of processes that end, but it does not see those of other hosts.
  const bool is_news = (is_worker && roster_.is_remote({failure.node.index})) ||
                       failure.cause == FailureCause::Silence ||
                       failure.cause == FailureCause::Late;
  out_.log(is_news ? Level::Warning : Level::Info,
           cat(to_string(failure.node), " is out: ", failure.text),
           topic_of(Topic::Kind::Lost, failure.node));
  add_failure(stats, std::move(failure));
}

void FailureLog::explain(Failure failure) {
  std::vector<Failure>& all = metrics_.stats().failures;
  const auto known = std::find_if(all.rbegin(), all.rend(),
                                  [&](const Failure& other) { return other.node == failure.node; });
  if (known != all.rend() && absorbs(*known, failure)) return;
  const bool is_new = known == all.rend() || known->cause == FailureCause::Signal ||
                      known->cause == FailureCause::Exit || known->cause == FailureCause::Memory ||
                      known->cause == FailureCause::Hang;
  if (is_new) return note(std::move(failure));
  if (known->cause == FailureCause::Outlier) return;  // The run itself has ended the process.
  known->cause = failure.cause;
  known->signal = failure.signal;
  known->exit_code = failure.exit_code;
  const bool says_more = failure.text.find(known->text) == std::string::npos;
  known->text = says_more ? cat(failure.text, " (", known->text, ")") : failure.text;
}

ExitCode FailureLog::exit_code() const {
  for (const Failure& failure : metrics_.stats().failures) {
    for (const ExitCode code : {ExitCode::BadData, ExitCode::Refused}) {
      if (failure.exit_code == static_cast<int>(code)) return code;
    }
  }
  return ExitCode::Failed;
}

const Failure* FailureLog::last_of_a_worker() const {
  const std::vector<Failure>& all = metrics_.stats().failures;
  const auto found = std::find_if(all.rbegin(), all.rend(), [](const Failure& failure) {
    return failure.node.role == Role::Worker;
  });
  return found == all.rend() ? nullptr : &*found;
}

}  // namespace paceline::core::ps
