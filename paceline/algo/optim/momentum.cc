#include "paceline/algo/optim/momentum.h"

#include <cmath>

#include "paceline/algo/optim/names.h"

namespace paceline::optim {
namespace {

constexpr Named<MomentumScale> kMomentumScales[] = {{"none", MomentumScale::None},
                                                    {"backdated", MomentumScale::Backdated}};

}  // namespace

Result<MomentumScale> parse_momentum_scale(std::string_view name) {
  return parse<MomentumScale>(name, kMomentumScales, "momentum_scale", "scale of the momentum");
}
std::string_view to_string(MomentumScale scale) {
  return name_of<MomentumScale>(scale, kMomentumScales);
}

std::optional<Momentum> scale_momentum(MomentumScale scale, double momentum, bool nesterov,
                                       const UpdateFacts& facts) {
  if (momentum == 0 || scale == MomentumScale::None) return std::nullopt;
  const double kept = std::pow(momentum, facts.share);
  const double late = std::pow(momentum, kBackdating * facts.behind);
  if (kept == momentum && late == 1 && facts.rate == 1) return std::nullopt;
  double carried = (1 - kept) * momentum / (1 - momentum);
  double displaced = (1 - late * kept) / (1 - momentum) * facts.rate;
  const double entered = late * kept / momentum * facts.rate;
  if (nesterov) {
    carried -= momentum * (1 - kept);
    displaced += momentum * entered;
  }
  return Momentum{.carried = static_cast<float>(carried / facts.rate),
                  .displaced = static_cast<float>(displaced / facts.rate),
                  .kept = static_cast<float>(kept),
                  .entered = static_cast<float>(entered)};
}

}  // namespace paceline::optim
