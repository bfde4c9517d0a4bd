#include "paceline/runtime/host/script_failures.h"

#include <algorithm>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/failures.h"
#include "paceline/runtime/host/refusals.h"

namespace paceline::runtime {
namespace {

constexpr std::size_t kMaxShownTexts = 256;

std::string failure_line(const cluster::ScriptFailure& failure) {
  return cat("the script has failed on ", to_string(failure.node), ": ", failure.why);
}

}  // namespace

void ScriptFailures::add(NodeId node, const std::string& why) {
  cluster::ScriptFailure failure{node, why};
  if (all_.size() < core::kMaxFailures && std::ranges::count(all_, failure) == 0)
    all_.push_back(std::move(failure));
}

void ScriptFailures::note_shown(const std::string& text) {
  if (shown_.size() == kMaxShownTexts) shown_.pop_front();
  shown_.push_back(text);
}

std::string ScriptFailures::last() const { return all_.empty() ? "" : failure_line(all_.back()); }

std::vector<std::string> ScriptFailures::unseen_lines(const View& view) const {
  std::vector<std::string> lines;
  std::set<std::string> reasons;
  for (const cluster::ScriptFailure& failure : all_) {
    const auto quotes_it = [&](const std::string& text) { return quotes(text, failure.why); };
    if (std::ranges::none_of(shown_, quotes_it) && reasons.insert(failure.why).second)
      lines.push_back(view.with_machine(failure_line(failure), core::about(failure.node)));
  }
  return lines;
}

void ScriptFailures::add_to(core::RunStats& stats) const {
  for (const cluster::ScriptFailure& failure : all_) {
    const auto is_same = [&](const core::Failure& known) {
      // A worker that runs out of memory has its batch's size in the text, and not its exception.
      return known.node == failure.node &&
             (known.cause == core::FailureCause::Memory || quotes(known.text, failure.why));
    };
    if (std::ranges::any_of(stats.failures, is_same)) continue;
    core::Failure late = core::failure_of(failure.node, core::FailureCause::Error, failure.why);
    if (stats.training) late.at = stats.now - stats.started;
    core::add_failure(stats, std::move(late));
  }
}

}  // namespace paceline::runtime
