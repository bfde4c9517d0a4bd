#pragma once

#include <nlohmann/json.hpp>

#include "paceline/store/stored_format.h"

namespace paceline::store {

// The formats of NAME.json, and of the manifest in a file of weights. Both have the checkpoint
// under the key `run`. Every format must keep the keys `format` and `sha256`, so that an older
// version can tell it from damage.
const StoredFormat<nlohmann::json>& checkpoint_format();

}  // namespace paceline::store
