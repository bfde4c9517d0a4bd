#pragma once

#include <deque>
#include <string>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/core/run_stats.h"
#include "paceline/runtime/host/view.h"

namespace paceline::runtime {

// The coordinator hears of a failed script only when its process has ended, and the run may be over
// by then. This class adds such failures to the host's last lines and to its summary.
class ScriptFailures {
 public:
  void add(NodeId node, const std::string& why);
  void note_shown(const std::string& text);  // The user has read this text.

  std::string last() const;  // Describes the last failure. It is empty without one.
  // Returns one line for each reason that no shown text has quoted.
  std::vector<std::string> unseen_lines(const View& view) const;
  void add_to(core::RunStats& stats) const;  // Leaves out the failures that it has already.

 private:
  std::vector<cluster::ScriptFailure> all_;
  std::deque<std::string> shown_;  // The newest texts.
};

}  // namespace paceline::runtime
