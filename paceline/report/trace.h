#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "paceline/report/frame.h"
#include "paceline/store/line_file.h"

namespace paceline::report {

// A Trace writes the lanes of a run's frames to trace.json, for Perfetto. Each worker has a track,
// and marks show the barriers. The coordinator's loop owns the trace.
class Trace {
 public:
  explicit Trace(store::LineFile file) : file_(std::move(file)) { file_.append("["); }

  void add(const Frame& frame);
  // Ends the file. It ignores later frames.
  void finish();

  store::LineFile& file() { return file_; }
  const store::LineFile& file() const { return file_; }

 private:
  void write(const Span& span);

  store::LineFile file_;
  bool is_finished_ = false;
  std::map<std::uint32_t, Span> last_;  // The next frame may continue each worker's last span.
};

}  // namespace paceline::report
