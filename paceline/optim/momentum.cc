#include "paceline/optim/momentum.h"

#include <cmath>

#include "paceline/optim/names.h"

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

std::optional<Momentum> backdate(double momentum, bool nesterov, const Backdating& update) {
  if (momentum == 0) return std::nullopt;
  const double kept = std::pow(momentum, update.share);
  const double late = std::pow(momentum, kBackdating * update.behind);
  if (kept == momentum && late == 1 && update.rate == 1) return std::nullopt;
  double carried = (1 - kept) * momentum / (1 - momentum);
  double displaced = (1 - late * kept) / (1 - momentum) * update.rate;
  const double entered = late * kept / momentum * update.rate;
  if (nesterov) {
    carried -= momentum * (1 - kept);
    displaced += momentum * entered;
  }
  return Momentum{.carried = static_cast<float>(carried / update.rate),
                  .displaced = static_cast<float>(displaced / update.rate),
                  .kept = static_cast<float>(kept),
                  .entered = static_cast<float>(entered)};
}

Momentum momentum_of(double momentum, const Backdating& update) {
  const auto usual = static_cast<float>(momentum);
  return backdate(momentum, false, update).value_or(Momentum{.carried = usual, .kept = usual});
}

}  // namespace paceline::optim
