#include "paceline/cli/progress.h"

#include <algorithm>
#include <cmath>

#include <nlohmann/json.hpp>
#include <sys/ioctl.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/report/summary.h"
#include "paceline/report/table.h"

namespace paceline::cli {
namespace {

using Clock = std::chrono::steady_clock;

constexpr std::chrono::seconds kLineEvery{5};
constexpr int kBar = 24;

double share_done(const core::RunStats& stats) {
  const auto budget = static_cast<double>(std::max<std::uint64_t>(stats.samples.budget, 1));
  return std::min(1.0, static_cast<double>(stats.samples.applied) / budget);
}

std::string run_text(const store::RunSpec& config, const core::RunStats& stats) {
  std::string text(to_string(stats.phase));
  if (stats.phase == core::Phase::Finishing) {
    text = !stats.model.saved      ? "saving the model"
           : config.train.evaluate ? "measuring the saved model"
                                   : "the model is saved";
  }
  if (stats.pushes.applied == 0) return text;
  const double share = share_done(stats);
  const double seconds = report::training_seconds(stats);
  text += cat(", ", fixed(std::floor(100 * share), 0), " %, ", stats.samples.applied, " of ",
              stats.samples.budget, " samples, loss ", fixed(stats.train_loss, 3));
  if (!stats.evaluations.empty()) {
    text += cat(", accuracy ", fixed(stats.evaluations.back().accuracy, 4));
  }
  text += cat(", ", fixed(seconds, 0), " s");
  const double made = share * static_cast<double>(stats.samples.applied - stats.samples.before) /
                      static_cast<double>(stats.samples.applied);
  // An earlier estimate would be unreliable.
  const bool is_told =
      made >= 0.02 && share < 1 && seconds >= 1 && stats.phase == core::Phase::Training;
  if (is_told)
    text += cat(", about ", fixed(std::ceil(seconds * (1 - share) / made), 0), " s to go");
  return text;
}

std::string waited(const core::RunStats& stats, const core::WorkerStats& worker) {
  const double seconds = report::training_seconds(stats);
  const double share = seconds > 0 ? std::min(1.0, to_seconds(worker.waited) / seconds) : 0;
  return cat("waited ", fixed(100 * share, 0), " %");
}

// Returns a row for each worker. A bar shows the run's progress, scaled by the worker's steps over
// the fastest worker's.
std::string workers_table(const core::RunStats& stats, std::size_t most) {
  constexpr const char* kStates[] = {"out", "waits", "computes", "done", "sits out"};
  using Align = report::Table::Align;
  report::Table table(
      {{""}, {""}, {"", Align::Right}, {"", Align::Right}, {"", Align::Right}, {""}});
  std::uint64_t steps = 1;
  for (const auto& worker : stats.workers) steps = std::max(steps, worker.steps);
  for (std::size_t rank = 0; rank < std::min(stats.workers.size(), most); ++rank) {
    const core::WorkerStats& worker = stats.workers[rank];
    const double share = static_cast<double>(worker.steps) / static_cast<double>(steps);
    const auto full = std::lround(share_done(stats) * share * kBar);
    std::string bar;
    for (int i = 0; i < kBar; ++i) bar += i < full ? "█" : "░";
    table.add({cat("worker ", rank), bar, cat(worker.steps, " steps"), waited(stats, worker),
               worker.steps > 0 ? cat("loss ", fixed(static_cast<double>(worker.loss), 3)) : "",
               kStates[static_cast<std::size_t>(worker.state)]});
  }
  return table.text();
}

// Cuts the text to that many characters. Each character takes one column, whatever its bytes.
std::string cut(std::string_view text, std::size_t columns) {
  std::size_t width = 0;
  for (std::size_t i = 0; i < text.size(); ++i) {
    const bool continues = (static_cast<unsigned char>(text[i]) & 0xC0U) == 0x80U;
    if (!continues && ++width > columns) return std::string(text.substr(0, i));
  }
  return std::string(text);
}

}  // namespace

Progress::Progress(std::FILE* out, const store::RunSpec& config)
    : out_(out), config_(config), terminal_(isatty(fileno(out)) == 1) {}

// The speed-up leads, once it is known.
std::string Progress::headline(const core::RunStats& stats, std::string_view separator) const {
  const std::string speedup =
      stats.workers.size() > 1 ? report::speedup_text(report::training_json(config_, stats)) : "";
  return cat(speedup, speedup.empty() ? "" : separator, run_text(config_, stats));
}

void Progress::clear() {
  if (drawn_ > 0) std::fputs(cat("\x1b[", drawn_, "A\x1b[J").c_str(), out_);
  drawn_ = 0;
}

void Progress::draw(const core::RunStats& stats) {
  winsize size{};
  const bool known = ioctl(fileno(out_), TIOCGWINSZ, &size) == 0 && size.ws_col > 0;
  const std::size_t columns = known ? size.ws_col - 1U : 79U;
  const std::size_t rows = known && size.ws_row > 4 ? size.ws_row : 24U;
  clear();
  const std::string text = cat(headline(stats, "\n"), "\n", workers_table(stats, rows - 4));
  for (const std::string_view line : split(trim(text), '\n')) {
    std::fputs((cut(line, columns) + "\n").c_str(), out_);
    ++drawn_;
  }
  std::fflush(out_);
}

void Progress::update(const core::RunStats& stats) {
  if (terminal_) return draw(stats);
  const auto now = Clock::now();
  if (last_line_ && now - *last_line_ < kLineEvery && stats.phase == last_phase_) return;
  last_line_ = now;
  last_phase_ = stats.phase;
  std::fputs(cat("paceline: ", headline(stats, "; "), "\n").c_str(), out_);
  std::fflush(out_);
}

void Progress::note(const std::string& text) {
  clear();
  std::fputs(cat("paceline: ", text, "\n").c_str(), out_);
  std::fflush(out_);
}

void Progress::finish() { drawn_ = 0; }

}  // namespace paceline::cli
