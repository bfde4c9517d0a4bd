#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "paceline/core/io.h"
#include "paceline/report/trace.h"
#include "paceline/store/line_file.h"

namespace paceline::runtime {

// What the coordinator's process writes down of a run while it lasts. Each file has a limit, and
// none of them is a reason to stop. The loop owns it.
class Recorder {
 public:
  // goes_on: the metrics are appended to what an earlier coordinator has written.
  Recorder(const std::string& decisions, const std::string& metrics, const std::string& trace,
           bool goes_on = false);

  void on_input(Time now, const core::Input& input) { trace_.on_input(now, input); }
  void on_output(Time now, const core::Output& output);
  // Returns what to tell the user, once for each file that can no longer be written; else nothing.
  std::string flush();
  // Ends the files, and returns the same. Nothing may follow.
  std::string finish();

  // These two were emptied to make room for the model.
  void emptied_decisions_and_trace() {
    decisions_.emptied();
    trace_.file().emptied();
  }

  // Lines that are missing, by file.
  std::map<std::string, std::uint64_t> left_out() const;

 private:
  store::LineFile decisions_;
  store::LineFile metrics_;
  report::Trace trace_;
  std::size_t given_up_ = 0;  // files, as far as the user was told
};

}  // namespace paceline::runtime
