#include "paceline/parameter_server/coordinator/membership/failure_log.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {

void FailureLog::note(core::Failure failure) {
  core::RunStats& stats = metrics_.stats();
  const bool is_worker = failure.node.role == Role::Worker;
  failure.at = metrics_.since_start();
  if (is_worker) failure.at_step = stats.workers[failure.node.index].steps;
  // The agent tells the user of processes that end, but it does not see those of other hosts.
  const bool is_news = (is_worker && roster_.is_remote({failure.node.index})) ||
                       failure.cause == core::FailureCause::Silence ||
                       failure.cause == core::FailureCause::Late;
  out_.log(is_news ? core::Level::Warning : core::Level::Info,
           cat(to_string(failure.node), " is out: ", failure.text),
           core::topic_of(core::Topic::Kind::Lost, failure.node));
  core::add_failure(stats, std::move(failure));
}

void FailureLog::explain(core::Failure failure) {
  std::vector<core::Failure>& all = metrics_.stats().failures;
  const auto known = std::find_if(all.rbegin(), all.rend(), [&](const core::Failure& other) {
    return other.node == failure.node;
  });
  if (known != all.rend() && core::absorbs(*known, failure)) return;
  const bool is_new = known == all.rend() || known->cause == core::FailureCause::Signal ||
                      known->cause == core::FailureCause::Exit ||
                      known->cause == core::FailureCause::Memory ||
                      known->cause == core::FailureCause::Hang;
  if (is_new) return note(std::move(failure));
  if (known->cause == core::FailureCause::Outlier) return;  // The run itself has ended the process.
  known->cause = failure.cause;
  known->signal = failure.signal;
  known->exit_code = failure.exit_code;
  const bool says_more = failure.text.find(known->text) == std::string::npos;
  known->text = says_more ? cat(failure.text, " (", known->text, ")") : failure.text;
}

ExitCode FailureLog::exit_code() const {
  for (const core::Failure& failure : metrics_.stats().failures) {
    for (const ExitCode code : {ExitCode::BadData, ExitCode::Refused}) {
      if (failure.exit_code == static_cast<int>(code)) return code;
    }
  }
  return ExitCode::Failed;
}

const core::Failure* FailureLog::last_of_a_worker() const {
  const std::vector<core::Failure>& all = metrics_.stats().failures;
  const auto found = std::find_if(all.rbegin(), all.rend(), [](const core::Failure& failure) {
    return failure.node.role == Role::Worker;
  });
  return found == all.rend() ? nullptr : &*found;
}

}  // namespace paceline::parameter_server
