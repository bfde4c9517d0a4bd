#include "paceline/parameter_server/coordinator/membership/totals.h"

#include <algorithm>
#include <cmath>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/protocol/validate.h"

namespace paceline::parameter_server {
namespace {

Status check_form(const protocol::Total& sum, const protocol::Total& own) {
  if (sum.form == own.form && sum.values.size() == own.values.size()) return {};
  return invalid(cat("the total ", printable(own.name), " is ", printable(own.form),
                     " in one partition, but ", printable(sum.form), " in another"),
                 "give it the same type and shape in all partitions, as with "
                 "torch.bincount(labels, minlength=CLASSES)");
}

}  // namespace

Status add_totals(protocol::Totals& sums, const protocol::Totals& own) {
  for (const protocol::Total& total : own) {
    const auto sum = std::ranges::lower_bound(sums, total.name, {}, &protocol::Total::name);
    if (sum == sums.end() || sum->name != total.name) {
      sums.insert(sum, total);
      continue;
    }
    if (auto ok = check_form(*sum, total); !ok) return ok;
    for (std::size_t i = 0; i < total.values.size(); ++i) {
      sum->values[i] += total.values[i];
      if (!std::isfinite(sum->values[i]))
        return invalid(cat("the total ", printable(total.name), " overflows"), "scale it down");
    }
  }
  if (!protocol::has_too_many_values(sums)) return {};
  return invalid(
      cat("the totals of all partitions have more than ", protocol::kMaxTotalValues, " values"),
      "return fewer entries");
}

Status check_totals(const protocol::Totals& sums, const protocol::Totals& own) {
  for (const protocol::Total& total : own) {
    const auto sum = std::ranges::lower_bound(sums, total.name, {}, &protocol::Total::name);
    if (sum == sums.end() || sum->name != total.name) {
      return invalid(cat("the run has begun without the total ", printable(total.name)),
                     "use the script and the data with which it began, or start a new run");
    }
    if (auto ok = check_form(*sum, total); !ok) return ok;
  }
  return {};
}

}  // namespace paceline::parameter_server
