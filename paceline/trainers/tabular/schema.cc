#include "paceline/trainers/tabular/schema.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

using Json = nlohmann::ordered_json;

Json column_json(const Column& column) {
  Json json{{"name", column.name}, {"index", column.index}};
  if (column.date_part)
    json["date_part"] = kDateParts.at(static_cast<std::size_t>(*column.date_part));
  if (!column.integers.empty()) {
    json["integers"] = column.integers;
    return json;
  }
  if (column.is_categorical()) {
    json["categories"] = column.categories;
    return json;
  }
  json["mean"] = column.mean;
  json["scale"] = column.scale;
  json["low"] = column.low;
  json["high"] = column.high;
  json["marks_missing"] = column.marks_missing;
  if (column.orders_rows) json["orders_rows"] = true;
  return json;
}

// nlohmann would cast any number, also one that does not fit.
std::size_t size_at(const Json& json, const char* key) {
  const Json& value = json.at(key);
  return value.is_number_unsigned() ? std::min(value.get<std::size_t>(), kMaxColumns + 1) : 0;
}

Column column_of(const Json& json) {
  Column column{.name = json.at("name"), .index = size_at(json, "index")};
  if (json.contains("date_part")) {
    const auto* part = std::ranges::find(kDateParts, json.at("date_part").get<std::string>());
    column.date_part = static_cast<DatePart>(part - kDateParts.begin());
  }
  if (json.contains("integers")) {
    json.at("integers").get_to(column.integers);
    return column;
  }
  if (json.contains("categories")) {
    json.at("categories").get_to(column.categories);
    return column;
  }
  column.mean = json.at("mean");
  column.scale = json.at("scale");
  column.low = json.at("low");
  column.high = json.at("high");
  column.marks_missing = json.at("marks_missing");
  column.orders_rows = json.value("orders_rows", false);
  return column;
}

Json image_json(const ImageInputs& image) {
  return {{"channels", image.shape.channels},
          {"height", image.shape.height},
          {"width", image.shape.width},
          {"is_uint8", image.is_uint8},
          {"mean", image.mean},
          {"scale", image.scale},
          {"white_level", image.white_level}};
}

ImageInputs image_of(const Json& json) {
  const auto side = [&](const char* key) { return static_cast<std::int64_t>(size_at(json, key)); };
  return {.shape = {side("channels"), side("height"), side("width")},
          .is_uint8 = json.at("is_uint8"),
          .mean = json.at("mean"),
          .scale = json.at("scale"),
          .white_level = json.contains("white_level") ? side("white_level") : 0};
}

Json format_json(const CsvFormat& format) {
  Json json = Json::object();
  if (format.has_header) json["header"] = *format.has_header;
  if (format.separator) json["separator"] = cat(*format.separator);
  if (format.decimal) json["decimal"] = cat(*format.decimal);
  if (format.date_order) json["date_order"] = name_of(*format.date_order);
  return json;
}

CsvFormat format_of(const Json& json) {
  CsvFormat format;
  if (json.contains("header")) format.has_header = json.at("header").get<bool>();
  if (json.contains("separator")) format.separator = json.at("separator").get<std::string>()[0];
  if (json.contains("decimal")) format.decimal = json.at("decimal").get<std::string>()[0];
  if (json.contains("date_order"))
    format.date_order = date_order_named(json.at("date_order").get<std::string>());
  return format;
}

bool is_usable(const ImageInputs& image) {
  constexpr std::int64_t kMaxValues = 1 << 24;
  const auto channels = static_cast<std::size_t>(image.shape.channels);
  if (image.is_uint8 && image.white_level != 0) return false;
  return image.shape.size() > 0 && image.shape.size() <= kMaxValues &&
         image.mean.size() == channels && image.scale.size() == channels &&
         std::ranges::all_of(image.scale, [](double scale) { return scale > 0; });
}

bool is_usable(const Schema& schema) {
  const auto has_range = [](const Column& c) {
    return c.scale > 0 && c.low <= c.high && c.date_part <= DatePart::FromSix;
  };
  const auto has_wrong_categories = [](const Column& c) {
    return !std::ranges::is_sorted(c.integers) ||
           (c.date_part && c.is_categorical() && c.date_part != DatePart::Weekday);
  };
  if (std::ranges::any_of(schema.features, has_wrong_categories)) return false;
  if (schema.version == 0 || schema.version > kSchemaVersion) return false;
  if (!has_range(schema.target) || schema.labels.size() == 1 || schema.labels.size() > kMaxClasses)
    return false;
  if (schema.image) return schema.features.empty() && is_usable(*schema.image);
  return !schema.features.empty() && std::ranges::all_of(schema.features, has_range) &&
         std::cmp_less_equal(schema.input_shape().size(), kMaxColumns);
}

}  // namespace

float Column::standardized(double value) const {
  constexpr double kMaxFloat = 1e30;
  const double result = (std::clamp(value, low, high) - mean) / scale;
  return static_cast<float>(std::clamp(result, -kMaxFloat, kMaxFloat));
}

Shape Schema::input_shape() const {
  if (image) return image->shape;
  std::size_t width = 0;
  for (const Column& feature : features) width += feature.inputs();
  return {1, 1, static_cast<std::int64_t>(width)};
}

Json to_json(const Schema& schema) {
  Json json{{"target", column_json(schema.target)}, {"labels", schema.labels}};
  if (schema.image) json["image"] = image_json(*schema.image);
  json["features"] = Json::array();
  for (const Column& feature : schema.features) json["features"].push_back(column_json(feature));
  json["columns"] = schema.columns;
  json["has_header"] = schema.has_header;
  json["has_decimal_comma"] = schema.has_decimal_comma;
  json["format"] = format_json(schema.format);
  json["missing"] = schema.missing;
  // A resume compares the text, so an earlier schema must keep its keys.
  if (schema.version > 1) json["version"] = schema.version;
  return json;
}

Result<Schema> schema_from_json(const Json& json) {
  const auto invalid = fail(Code::Corruption, "invalid schema", "train or prepare the data again");
  try {
    Schema schema{.target = column_of(json.at("target")),
                  .labels = json.at("labels"),
                  .columns = size_at(json, "columns"),
                  .has_header = json.at("has_header"),
                  .has_decimal_comma = json.at("has_decimal_comma"),
                  .format = format_of(json.at("format")),
                  .missing = json.at("missing"),
                  .version = json.contains("version") ? size_at(json, "version") : 1};
    if (json.contains("image")) schema.image = image_of(json.at("image"));
    for (const Json& feature : json.at("features")) schema.features.push_back(column_of(feature));
    if (is_usable(schema)) return schema;
    return invalid;
  } catch (const Json::exception&) {
    return invalid;
  }
}

Result<Schema> parse_schema(std::string_view text) {
  return schema_from_json(parse_json_or_null(text, kLocalJson));
}

tl::unexpected<Error> unknown_class(std::string_view label, const Schema& schema,
                                    std::string where) {
  return fail(Code::Corruption,
              cat("the model has no class ", quoted_cell(label), ", only ",
                  quoted_names(schema.labels, 10)),
              "remove these samples, or train a new model without --init-from", std::move(where));
}

void sort_labels(std::vector<std::string>& labels) {
  std::ranges::sort(labels);
  const auto value = [](const std::string& label) { return parse_double(label).value_or(NAN); };
  if (std::ranges::none_of(labels, [&](const auto& label) { return std::isnan(value(label)); }))
    std::ranges::stable_sort(labels, {}, value);
}

}  // namespace paceline::trainers
