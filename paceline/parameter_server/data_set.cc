#include "paceline/parameter_server/data_set.h"

#include <optional>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/protocol/validate.h"

namespace paceline::parameter_server {
namespace {

std::optional<protocol::Total> parse_total(nlohmann::json entry) {
  if (!entry.is_object() || !entry["name"].is_string() || !entry["form"].is_string())
    return std::nullopt;
  protocol::Total total{entry["name"], entry["form"], {}};
  for (const auto& value : entry["values"]) {
    if (!value.is_number()) return std::nullopt;
    total.values.push_back(value);
  }
  if (!protocol::validate(total).empty()) return std::nullopt;
  return total;
}

}  // namespace

std::string data_set_text(const protocol::DataSet& set) {
  nlohmann::json text = {{"partitions", set.partitions.names}, {"samples", set.partitions.sizes}};
  for (const auto& [name, form, values] : set.totals)
    text["totals"].push_back({{"name", name}, {"form", form}, {"values", values}});
  return text.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

protocol::DataSet parse_data_set(std::string_view text) {
  auto parsed = parse_json_or_null(text, kPeerJson);
  if (!parsed.is_object()) return {};
  protocol::DataSet set;
  for (const auto& name : parsed["partitions"]) {
    if (!name.is_string()) return {};
    set.partitions.names.push_back(name);
  }
  for (const auto& size : parsed["samples"]) {
    if (!size.is_number_unsigned()) return {};
    set.partitions.sizes.push_back(size);
  }
  for (const auto& entry : parsed["totals"]) {
    const std::optional<protocol::Total> total = parse_total(entry);
    if (!total) return {};
    set.totals.push_back(*total);
  }
  const bool is_valid =
      protocol::validate(set.partitions).empty() && protocol::validate(set).empty();
  return is_valid && !set.partitions.names.empty() ? set : protocol::DataSet{};
}

}  // namespace paceline::parameter_server
