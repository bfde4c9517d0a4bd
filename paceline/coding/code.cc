#include "paceline/coding/code.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::coding {
namespace {

std::string list_of(Survivors survivors) { return cat("{", join_each(survivors, ", "), "}"); }

}  // namespace

GradientCode::GradientCode(std::string spec, CodeShape shape,
                           std::vector<std::vector<std::uint32_t>> assignment,
                           std::vector<std::vector<double>> encoding)
    : spec_(std::move(spec)),
      shape_(shape),
      assignment_(std::move(assignment)),
      encoding_(std::move(encoding)) {
  PACELINE_CHECK(assignment_.size() == shape_.workers, "a code assigns to each worker");
  PACELINE_CHECK(encoding_.size() == shape_.workers, "a code encodes for each worker");
  for (std::size_t w = 0; w < assignment_.size(); ++w) {
    PACELINE_CHECK(encoding_[w].size() == assignment_[w].size() * shape_.components,
                   "a weight for each component of each partition held");
    PACELINE_CHECK(std::ranges::is_sorted(assignment_[w]), "partitions are ascending");
  }
}

Result<std::shared_ptr<const Coefficients>> GradientCode::decoding_of(Survivors survivors) {
  Key key(survivors.begin(), survivors.end());
  if (const auto known = known_.find(key); known != known_.end()) {
    kept_.splice(kept_.begin(), kept_, known->second);
    return known->second->coefficients;
  }
  const bool ascending = std::ranges::adjacent_find(key, std::greater_equal<>{}) == key.end();
  if (!ascending || (!key.empty() && key.back() >= shape_.workers)) {
    return invalid(
        cat("survivors ", list_of(key), " are not ascending ids below ", shape_.workers));
  }
  if (!can_decode(survivors)) {
    return fail(Code::Unavailable,
                cat(spec(), " of ", shape_.workers, " workers cannot be decoded from ",
                    list_of(key), ": the sum is not in what they sent"),
                cat("any ", shape_.workers - shape_.stragglers, " workers suffice"));
  }
  auto solved = solve(survivors);
  if (!solved) return fail(solved.error());
  PACELINE_CHECK(solved->rows == shape_.components && solved->columns == key.size(),
                 "a decoding has a row a component, a column a survivor");
  kept_.push_front({key, std::make_shared<const Coefficients>(std::move(*solved))});
  known_[std::move(key)] = kept_.begin();
  if (kept_.size() > kKept) {
    known_.erase(kept_.back().survivors);
    kept_.pop_back();
  }
  return kept_.front().coefficients;
}

}  // namespace paceline::coding
