#pragma once

#include <map>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/profile.h"

namespace paceline::trainers {

// Refuses a frequent extreme number that several columns share, such as -200. It probably marks
// missing values. A model would learn to predict the marker, and its score would hide that.
class SharedMarkerCheck {
 public:
  void add(const std::string& column, const NumberProfile& numbers);
  // `listed` has the markers that the user has set in data.missing.
  Status result(std::vector<std::string> listed) const;

 private:
  std::map<double, std::vector<std::string>> columns_of_;
};

}  // namespace paceline::trainers
