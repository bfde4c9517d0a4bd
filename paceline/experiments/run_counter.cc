#include "paceline/experiments/run_counter.h"

#include <cstdio>
#include <string>

#include "paceline/base/text.h"
#include "paceline/os/terminal.h"

namespace paceline::experiments {
namespace {

constexpr auto kFirstLine = std::chrono::milliseconds(2000);
constexpr auto kRefresh = std::chrono::milliseconds(200);
constexpr auto kNextLine = std::chrono::milliseconds(10000);

}  // namespace

RunCounter::RunCounter(std::size_t all)
    : all_(all),
      is_terminal_(os::is_terminal(os::kStandardError)),
      next_(std::chrono::steady_clock::now() + (is_terminal_ ? kFirstLine : kNextLine)) {}

RunCounter::~RunCounter() {
  if (is_terminal_ && has_told_) std::fprintf(stderr, "\r\033[K");
}

void RunCounter::add(double runs) {
  const std::lock_guard lock(mutex_);
  done_ += runs;
  const auto now = std::chrono::steady_clock::now();
  if (now < next_) return;
  next_ = now + (is_terminal_ ? kRefresh : kNextLine);
  has_told_ = true;
  const std::string text = cat(fixed(100 * done_ / static_cast<double>(all_), 0), "%",
                               all_ == 1 ? "" : cat(" of ", all_, " runs"), " is done");
  std::fprintf(stderr, is_terminal_ ? "\r%s\033[K" : "%s\n", text.c_str());
}

}  // namespace paceline::experiments
