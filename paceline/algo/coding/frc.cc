#include <algorithm>
#include <functional>

#include "paceline/algo/coding/codes.h"
#include "paceline/algo/coding/groups.h"
#include "paceline/algo/coding/placement.h"
#include "paceline/base/text.h"

namespace paceline::coding {
namespace {

class FRC final : public GradientCode {
 public:
  explicit FRC(CodeShape shape)
      : GradientCode(shape, grouped_assignment(make_groups(shape.workers, shape.load), shape.load),
                     std::vector(shape.workers, std::vector<double>(shape.load, 1))),
        groups_(make_groups(shape.workers, shape.load)) {}

  std::string spec() const override { return cat("frc:s=", shape().stragglers); }

  std::span<const std::vector<std::uint32_t>> groups() const override { return groups_; }

  bool can_decode(Survivors survivors) const override {
    std::vector<bool> answered(shape().workers / shape().load);
    for (const std::uint32_t worker : survivors) answered[worker / shape().load] = true;
    return std::ranges::all_of(answered, std::identity{});
  }

 private:
  Result<Coefficients> solve(Survivors survivors) const override {
    Coefficients weights{1, survivors.size(), std::vector<double>(survivors.size())};
    std::vector<bool> answered(shape().workers / shape().load);
    for (std::size_t i = 0; i < survivors.size(); ++i) {
      const std::uint32_t group = survivors[i] / shape().load;
      if (!answered[group]) weights.values[i] = 1;
      answered[group] = true;
    }
    return weights;
  }

  std::vector<std::vector<std::uint32_t>> groups_;
};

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
    return fail(Code::InvalidArgument,
                cat("frc:s=", stragglers, " needs groups of ", size, " workers, and ", workers,
                    " is no multiple of it"),
                cat("take ", neighbours(workers, size), " workers, or 'grouped:s=", stragglers,
                    "', which takes any number"));
  }
  return std::make_unique<FRC>(CodeShape{workers, workers, stragglers, size, 1});
}

}  // namespace paceline::coding
