#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/placement.h"

namespace paceline::coding {
namespace {

// Returns the multiples of `size` (less than n) just below and above n, such as "4 or 6".
std::string neighbours(std::uint32_t workers, std::uint32_t size) {
  const std::uint32_t below = workers / size * size;
  return below + size > kMaxWorkers ? cat(below) : cat(below, " or ", below + size);
}

}  // namespace

Made make_frc(Options& options, std::uint32_t workers, std::uint64_t) {
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  const std::uint32_t size = stragglers + 1;
  options.expect("d", size);
  if (auto status = options.finish(); !status) return fail(status.error());
  if (auto status = check_load("frc", workers, stragglers, size); !status) {
    return fail(status.error());
  }
  if (workers % size != 0) {
    return invalid(cat("frc:s=", stragglers, " needs groups of ", size, " workers, and ", workers,
                       " is not a multiple of that"),
                   cat("take ", neighbours(workers, size), " workers, or 'grouped:s=", stragglers,
                       "', which takes any number"));
  }
  return grouped_code(cat("frc:s=", stragglers), workers, stragglers, size);
}

}  // namespace paceline::coding
