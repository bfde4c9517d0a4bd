#pragma once

#include <string>
#include <string_view>

#include "paceline/protocol/messages.h"

// A script's partitioned training set is known by the names and sizes of its partitions, and by its
// totals (ADR 33). Its text is the script's protocol::Join::inputs. So the run compares it between
// the workers, and each checkpoint keeps it.
namespace paceline::parameter_server {

std::string data_set_text(const protocol::DataSet& set);
// Returns a set without partitions for any other text.
protocol::DataSet parse_data_set(std::string_view text);

}  // namespace paceline::parameter_server
