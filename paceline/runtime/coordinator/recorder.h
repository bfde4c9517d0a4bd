#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "paceline/core/io.h"
#include "paceline/store/line_file.h"

namespace paceline::runtime {

// A Recorder writes the coordinator's decisions and metrics while the run lasts. Each file
// has a size limit, and a failed write never stops the run. The loop owns it.
class Recorder {
 public:
  // If `goes_on` is set, the metrics are appended to those of an earlier coordinator.
  Recorder(const std::string& decisions, const std::string& metrics, bool goes_on = false);

  void add(const core::Record& record);
  // Returns a warning, once for each file that can no longer be written.
  std::string flush();

  // Notes that the decisions were emptied to make room for the model.
  void emptied_decisions() { decisions_.emptied(); }

  // Returns how many lines each file lacks.
  std::map<std::string, std::uint64_t> left_out() const;

 private:
  store::LineFile decisions_;
  store::LineFile metrics_;
  std::set<std::string> given_up_;  // Files that the user was warned about.
};

}  // namespace paceline::runtime
