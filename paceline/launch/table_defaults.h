#pragma once

#include <cstdint>
#include <vector>

#include "paceline/store/run_spec.h"

namespace paceline::launch {

// Returns whether a key is set that only tables have.
bool describes_table(const store::RunSpec::Data& data);

// Returns whether the user means a CSV or .npy file, and no built-in data set. The user has set
// `keys`.
bool names_table(const store::RunSpec& given, const store::KeySet& keys);

// Returns settings that train a table with that number of training rows well, without tuning.
// bench/system/tables.py compares them with scikit-learn.
std::vector<store::Override> table_defaults(const store::RunSpec& given, const store::KeySet& keys,
                                            std::uint64_t rows);

}  // namespace paceline::launch
