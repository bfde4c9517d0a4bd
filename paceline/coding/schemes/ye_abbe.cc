#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/placement.h"

namespace paceline::coding {
Made make_ye_abbe(Options& options, std::uint32_t workers, std::uint64_t seed) {
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  const std::uint32_t load = options.number("d", stragglers + 1, 1, kMaxWorkers);
  if (auto status = options.finish(); !status) return fail(status.error());
  if (auto status = check_load("ye_abbe", workers, stragglers, load); !status) {
    return fail(status.error());
  }
  const std::string spec = cat("ye_abbe:s=", stragglers, ",d=", load);
  const CodeShape shape{workers, workers, stragglers, load, load - stragglers};
  const double work = work_on_placement(shape);
  if (auto status = check_work(spec, shape, work); !status) return fail(status.error());
  const std::uint32_t draws = draws_of(work, kDrawsOnPlacement);
  return accept(best_of(draws, Rng(seed).stream("ye_abbe"), [&](std::uint32_t draw, Rng rng) {
    return draw_on_placement(spec, shape, cyclic_assignment(workers, load), draw, rng);
  }));
}

}  // namespace paceline::coding
