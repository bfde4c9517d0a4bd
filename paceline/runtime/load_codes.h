#pragma once

#include <string>

#include "paceline/base/result.h"
#include "paceline/core/push/codes.h"

namespace paceline::runtime {

// The library of gradient codes. A run without a code never loads it: it needs Eigen and much time
// to compile. Refused if it is not there.
//
// file: its path, for a program that lies elsewhere; empty: where find_codes() finds it. Once
// loaded, the library stays, and every later call gives the same.
Result<const core::CodeLibrary*> load_codes(const std::string& file = {});

// The path of the library: beside this program, in ../lib or in ../lib/paceline. Empty: in none.
std::string find_codes();

}  // namespace paceline::runtime
