#pragma once

#include <chrono>
#include <cstddef>
#include <cstdio>
#include <optional>
#include <string>

#include "paceline/core/run_stats.h"
#include "paceline/store/run_spec.h"

namespace paceline::cli {

// Progress shows a run on standard error. A terminal gets moving bars, and a file gets a line now
// and then.
class Progress {
 public:
  Progress(std::FILE* out, const store::RunSpec& config);  // `config` must outlive it.

  void update(const core::RunStats& stats);
  // Prints a line that later updates do not overwrite.
  void note(const std::string& text);
  // Leaves the last state standing.
  void finish();

 private:
  std::string headline(const core::RunStats& stats, std::string_view separator) const;
  void clear();
  void draw(const core::RunStats& stats);

  std::FILE* out_;
  const store::RunSpec& config_;
  bool terminal_;
  std::size_t drawn_ = 0;  // The next update overwrites this many lines.
  std::optional<std::chrono::steady_clock::time_point> last_line_;
  core::Phase last_phase_ = core::Phase::Starting;
};

}  // namespace paceline::cli
