#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/groups.h"

namespace paceline::coding {
namespace {

class Uncoded final : public GradientCode {
 public:
  using GradientCode::GradientCode;

  bool can_decode(Survivors survivors) const override {
    return survivors.size() == shape().workers;
  }

 private:
  Result<Coefficients> solve(Survivors survivors) const override {
    return Coefficients{1, survivors.size(), std::vector<double>(survivors.size(), 1)};
  }
};

}  // namespace

Made make_uncoded(Options& options, std::uint32_t workers, std::uint64_t) {
  const std::uint32_t load = options.number("d", 1, 1, kMaxWorkers);
  options.expect("s", 0);
  if (auto status = options.finish(); !status) return fail(status.error());
  return std::make_unique<Uncoded>(cat("uncoded:d=", load),
                                   CodeShape{workers, workers * load, 0, load, 1},
                                   grouped_assignment(make_groups(workers, 1), load),
                                   std::vector(workers, std::vector<double>(load, 1)));
}

}  // namespace paceline::coding
