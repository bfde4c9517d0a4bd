#pragma once

#include <string>
#include <vector>

#include "paceline/core/agreement.h"

namespace paceline::store {

// Returns the names that `--accept-difference` takes. The coordinators compare the facts of a
// topic. The other names lift a refusal of the Python package, which gets them in its settings.
inline std::vector<std::string> acceptable_differences() {
  std::vector<std::string> names(core::kTopics.begin(), core::kTopics.end());
  names.insert(names.end(), {"counter", "batch_norm"});
  return names;
}

}  // namespace paceline::store
