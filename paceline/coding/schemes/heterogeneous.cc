#include <algorithm>
#include <cmath>
#include <optional>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/linear_code.h"
#include "paceline/coding/placement.h"

namespace paceline::coding {
namespace {

constexpr double kFastest = 1e6;  // Speeds range from 1 / kFastest to kFastest.

std::optional<std::vector<double>> parse_speeds(std::string_view text, std::uint32_t workers) {
  std::vector<double> speeds;
  for (const std::string_view part : split(text, '/')) {
    const std::optional<double> speed = parse_double(trim(part));
    if (!speed || !(*speed >= 1 / kFastest && *speed <= kFastest)) return std::nullopt;
    speeds.push_back(*speed);
  }
  if (speeds.size() != workers) return std::nullopt;
  return speeds;
}

}  // namespace

std::vector<std::uint32_t> proportional(const std::vector<double>& speeds, std::uint32_t total,
                                        std::uint32_t max_load) {
  std::vector<std::uint32_t> counts(speeds.size());
  // Each item goes to the worker that would finish it first, unless that worker is full.
  for (std::uint32_t given = 0; given < total; ++given) {
    std::size_t next = speeds.size();
    double min_finish = INFINITY;
    for (std::size_t w = 0; w < speeds.size(); ++w) {
      const double finishes = (counts[w] + 1) / speeds[w];
      if (counts[w] < max_load && finishes < min_finish) {
        min_finish = finishes;
        next = w;
      }
    }
    ++counts[next];
  }
  return counts;
}

Made make_heterogeneous(Options& options, std::uint32_t workers, std::uint64_t seed) {
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  const std::uint32_t replication = options.number("d", stragglers + 1, 1, kMaxWorkers);
  const std::uint32_t partitions = options.number("k", 2 * workers, 1, 4 * kMaxWorkers);
  const std::optional<std::string> text = options.word("speeds");
  if (auto status = options.finish(); !status) return fail(status.error());
  if (auto status = check_load("heterogeneous", workers, stragglers, replication); !status) {
    return fail(status.error());
  }
  if (!text) {
    return invalid("heterogeneous needs speeds, one per worker",
                   "write for example 'heterogeneous:s=1,speeds=1/1/2/4'");
  }
  const auto speeds = parse_speeds(*text, workers);
  if (!speeds) {
    return invalid(cat("heterogeneous: speeds '", *text, "' are not ", workers,
                       " numbers from 0.000001 to 1000000 with '/' between them"),
                   "write for example 'speeds=1/1/2/4' for four workers");
  }
  const std::string spec =
      cat("heterogeneous:s=", stragglers, ",d=", replication, ",k=", partitions, ",speeds=", *text);
  const CodeShape shape{workers, partitions, stragglers, 0, replication - stragglers};
  const double of_dual = 4.0 * workers * workers * partitions * shape.components;
  const double work = work_on_placement(shape);
  if (auto status = check_work(spec, shape, work + of_dual); !status) {
    return fail(status.error());
  }
  const auto loads = proportional(*speeds, partitions * replication, partitions);
  std::vector<std::vector<std::uint32_t>> assignment(workers);
  std::uint32_t next = 0;
  for (std::uint32_t w = 0; w < workers; ++w) {
    for (std::uint32_t i = 0; i < loads[w]; ++i) assignment[w].push_back(next++ % partitions);
    std::ranges::sort(assignment[w]);
  }
  const auto best = best_of(draws_of(work, kDrawsOnPlacement), Rng(seed).stream("heterogeneous"),
                            [&](std::uint32_t draw, Rng rng) {
                              return draw_on_placement(spec, shape, assignment, draw, rng);
                            });
  if (!best) return accept(nullptr);
  // Equal speeds put the partitions into groups. The payloads then have more relations than the
  // drawn ones, so we compute the dual again.
  std::vector<std::vector<double>> encoding;
  for (std::uint32_t w = 0; w < workers; ++w) {
    const auto weights = best->encoding_of(w);
    encoding.emplace_back(weights.begin(), weights.end());
  }
  auto code =
      std::make_unique<LinearCode>(spec, best->shape(), std::move(assignment), std::move(encoding),
                                   dual_of(encode_matrix(*best), shape.components));
  code->note_worst(best->worst_amplification());
  return accept(std::move(code));
}

}  // namespace paceline::coding
