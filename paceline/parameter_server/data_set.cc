#include "paceline/parameter_server/data_set.h"

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/protocol/validate.h"

namespace paceline::parameter_server {

std::string data_set_text(const protocol::DataPartitions& set) {
  const nlohmann::json text = {{"partitions", set.names}, {"samples", set.sizes}};
  return text.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

protocol::DataPartitions parse_data_set(std::string_view text) {
  auto parsed = parse_json_or_null(text, kPeerJson);
  if (!parsed.is_object()) return {};
  protocol::DataPartitions set;
  for (const auto& name : parsed["partitions"]) {
    if (!name.is_string()) return {};
    set.names.push_back(name);
  }
  for (const auto& size : parsed["samples"]) {
    if (!size.is_number_unsigned()) return {};
    set.sizes.push_back(size);
  }
  if (set.names.empty() || !protocol::validate(set).empty()) return {};
  return set;
}

}  // namespace paceline::parameter_server
