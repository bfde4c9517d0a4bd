#include "paceline/parameter_server/coordinator/samples/part_count.h"

#include <algorithm>

namespace paceline::parameter_server {
namespace {

// Returns the batches that one machine would need to learn what the workers learn in a second.
// Workers whose fixed share is unknown get `usual_fixed`.
double learning_speed(std::span<const core::StepCost> workers, std::uint64_t count,
                      double usual_fixed) {
  constexpr double kLossPerBatchInFlight = 0.2;
  const auto parts = static_cast<double>(count);
  double batches = 0;
  for (const core::StepCost& cost : workers) {
    const double fixed = cost.fixed.value_or(usual_fixed);
    batches += 1 / (parts * cost.exchange + cost.batch * (parts * fixed + 1 - fixed));
  }
  const double in_flight = static_cast<double>(workers.size()) / parts;
  return batches * (1 - kLossPerBatchInFlight * (in_flight - 1));
}

// Returns null until each worker is timed, and one of them with two sizes.
std::optional<double> mean_fixed_share(std::span<const core::StepCost> workers) {
  double sum = 0;
  double count = 0;
  for (const core::StepCost& cost : workers) {
    if (cost.batch == 0) return std::nullopt;
    sum += cost.fixed.value_or(0);
    count += cost.fixed ? 1 : 0;
  }
  return count > 0 ? std::optional(sum / count) : std::nullopt;
}

}  // namespace

// The first batches warm the workers up. Later the probes get rare, so they cost next to
// nothing.
bool PartCount::is_probe() const { return batches_ == 4 || batches_ % 128 == 32; }

void PartCount::leased(WorkerId worker) { max_parts_ = std::max(max_parts_, ++parts_[worker]); }

std::uint64_t PartCount::next(const core::BatchSplit& split,
                              std::span<const core::StepCost> workers) {
  // A script may compile each new size, so the number changes only for a clear gain.
  constexpr double kMinGain = 1.03;
  ++batches_;
  const std::uint64_t count = std::max<std::uint64_t>(workers.size(), 1);
  const std::uint64_t fewer = split.parts(count - 1);
  const std::uint64_t more = split.parts(count);
  if (const std::optional<double> fixed = mean_fixed_share(workers)) {
    const double gain =
        learning_speed(workers, more, *fixed) / learning_speed(workers, fewer, *fixed);
    if (!has_part_for_each_ || gain > kMinGain || gain < 1 / kMinGain)
      has_part_for_each_ = gain > 1;
  }
  // Each part is an iteration of a worker's loop. If the loop counts them, that count must not get
  // ahead of the run's steps, or the script would stop early. A worker may get two parts of this
  // batch.
  const bool is_too_fast = split.may_count && max_parts_ + 2 > batches_;
  const std::uint64_t parts = has_part_for_each_.value_or(false) && !is_too_fast ? more : fewer;
  if (!is_probe()) return parts;
  // With many workers, the two choices are too similar. Smaller parts need no more memory.
  if (count > 3) return split.parts(2 * parts);
  return parts == more ? fewer : more;
}

}  // namespace paceline::parameter_server
