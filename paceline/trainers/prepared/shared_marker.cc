#include "paceline/trainers/prepared/shared_marker.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

// The gap to a marker is wider than the range of the central 90% of the other numbers.
bool looks_like_marker(double extreme, std::vector<double> sorted) {
  constexpr std::size_t kMinRepeats = 3;
  constexpr double kMaxStep = 2;  // Scores such as 0, 1 and 3 have gaps too.
  const std::size_t min_repeats = std::max(kMinRepeats, sorted.size() / 100);
  if (extreme == 0 || std::erase(sorted, extreme) < min_repeats || sorted.empty()) return false;
  const std::size_t tail = sorted.size() / 20;
  const double range = sorted[sorted.size() - 1 - tail] - sorted[tail];
  const double gap = std::max(sorted.front() - extreme, extreme - sorted.back());
  return sorted.front() != sorted.back() && gap > std::max(range, kMaxStep);
}

}  // namespace

void SharedMarkerCheck::add(const std::string& column, const NumberProfile& numbers) {
  std::vector<double> sorted = numbers.sample();
  if (sorted.empty()) return;
  std::ranges::sort(sorted);
  for (const double extreme : {sorted.front(), sorted.back()}) {
    if (looks_like_marker(extreme, sorted)) columns_of_[extreme].push_back(column);
  }
}

Status SharedMarkerCheck::result(std::vector<std::string> listed) const {
  constexpr std::size_t kMaxNamed = 5;
  std::vector<std::string> findings;
  for (const auto& [marker, columns] : columns_of_) {
    if (columns.size() < 2) continue;
    findings.push_back(
        cat("the extreme value ", marker, " is frequent in ", quoted_names(columns, kMaxNamed)));
    listed.push_back(cat(marker));
  }
  if (findings.empty()) return {};
  return fail(Code::Corruption, join_first(findings, kMaxNamed),
              cat("if it marks missing values, add --set data.missing=", join(listed, ","),
                  ". To keep it as a number, add --set data.clip_outliers=false"));
}

}  // namespace paceline::trainers
