#include "paceline/launch/console/progress_bar.h"

#include <algorithm>
#include <cstdio>
#include <string>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/launch/environment.h"
#include "paceline/os/fd.h"
#include "paceline/os/terminal.h"

namespace paceline::launch {

using namespace std::chrono_literals;

ProgressBar::ProgressBar()
    : is_terminal_(os::is_terminal(os::kStandardError) && variable("TERM") != "dumb"),
      next_(std::chrono::steady_clock::now() + (is_terminal_ ? 300ms : 10s)) {}

ProgressBar::~ProgressBar() {
  if (is_drawn_) std::fputs("\r\033[K", stderr);
}

void ProgressBar::show(std::string_view activity, double share) {
  constexpr std::size_t kWidth = 20;
  const auto now = std::chrono::steady_clock::now();
  if (now < next_) return;
  next_ = now + (is_terminal_ ? 100ms : 10s);
  const std::string percent = cat(fixed(100 * share, 0), "%");
  if (!is_terminal_) {
    std::fputs(cat("paceline: ", printable(activity), ": ", percent, "\n").c_str(), stderr);
    return;
  }
  std::string bar(static_cast<std::size_t>(std::clamp(share, 0.0, 1.0) * kWidth), '#');
  bar.resize(kWidth, '-');
  std::string line = cat("paceline: [", bar, "] ", percent, " ", printable(activity));
  // A line that wraps could not be redrawn.
  const std::size_t columns =
      os::terminal_size(os::kStandardError).value_or(os::TerminalSize{}).columns;
  if (columns > 0 && line.size() >= columns) line.resize(columns - 1);
  std::fputs(cat("\r", line, "\033[K").c_str(), stderr);
  is_drawn_ = true;
}

}  // namespace paceline::launch
