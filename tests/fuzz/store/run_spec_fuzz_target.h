#pragma once

#include <string>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/store/run_spec.h"

namespace paceline::store::fuzzing {

// A leader sends this text to each host that joins. The host saves it for its processes.
inline void fuzz_run_spec(std::string_view text) {
  const auto spec = parse_run_spec(text, "name");
  if (!spec) return;
  const std::string saved = to_toml(*spec);
  const auto again = parse_run_spec(saved, "name");
  PACELINE_CHECK(again && to_toml(*again) == saved, "a saved configuration reads as itself");
}

}  // namespace paceline::store::fuzzing
