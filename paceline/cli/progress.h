#pragma once

#include <chrono>
#include <cstddef>
#include <cstdio>
#include <optional>
#include <string>

#include "paceline/core/run_stats.h"

namespace paceline::cli {

// Shows a run on standard error: bars that move if that is a terminal, else a line now and then.
class Progress {
 public:
  // out: standard error.
  explicit Progress(std::FILE* out);
  ~Progress() { finish(); }
  Progress(const Progress&) = delete;
  Progress& operator=(const Progress&) = delete;

  void update(const core::RunStats& stats);
  // A line that stays.
  void note(const std::string& text);
  // Leaves the last state standing.
  void finish();

 private:
  void clear();
  void draw(const core::RunStats& stats);

  std::FILE* out_;
  bool terminal_;
  std::size_t drawn_ = 0;  // lines on the screen that are ours
  std::optional<std::chrono::steady_clock::time_point> last_line_;
  std::string last_phase_;
};

}  // namespace paceline::cli
