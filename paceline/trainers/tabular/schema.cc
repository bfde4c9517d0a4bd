#include "paceline/trainers/tabular/schema.h"

#include <algorithm>
#include <cmath>
#include <limits>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"

namespace paceline::train {
namespace {

using Json = nlohmann::ordered_json;

Json column_json(const Column& column) {
  return {{"name", column.name},
          {"index", column.index},
          {"mean", column.mean},
          {"scale", column.scale}};
}

Column column_of(const Json& json) {
  return {json.at("name"), json.at("index"), json.at("mean"), json.at("scale")};
}

}  // namespace

std::string to_json_text(const Schema& schema) {
  Json json{{"checksum", schema.checksum},
            {"columns", schema.columns},
            {"target", column_json(schema.target)},
            {"labels", schema.labels}};
  for (const Column& feature : schema.features) json["features"].push_back(column_json(feature));
  return json.dump();
}

Result<Schema> parse_schema(std::string_view text) {
  const Json json = parse_json_or_null(text, kLocalJson);
  try {
    Schema schema{.checksum = json.at("checksum"),
                  .columns = json.at("columns"),
                  .target = column_of(json.at("target")),
                  .labels = json.at("labels")};
    for (const Json& feature : json.at("features")) schema.features.push_back(column_of(feature));
    return schema;
  } catch (const Json::exception&) {
    return fail(Code::Corruption, "this model was not trained on a CSV or .npy file",
                "load its .safetensors file in your own program");
  }
}

Result<std::size_t> find_column(const RowReader& rows, const std::string& name,
                                const std::string& path) {
  constexpr std::size_t kMaxNamed = 12;
  const std::vector<std::string>& columns = rows.columns();
  const auto found = std::ranges::find(columns, name);
  if (found != columns.end()) return static_cast<std::size_t>(found - columns.begin());
  std::vector<std::string> names;
  for (const std::string& column : std::span(columns).first(std::min(columns.size(), kMaxNamed)))
    names.push_back(quoted_cell(column));
  if (columns.size() > kMaxNamed) names.back() = cat("..., ", quoted_cell(columns.back()));
  const std::string meant = parse_double(name) ? "" : nearest(name, columns);
  return fail(Code::NotFound, cat("there is no column ", quoted_cell(name)),
              meant.empty() ? cat("the file's header has ", join(names))
                            : cat("did you mean ", quoted_cell(meant), "?"),
              path);
}

tl::unexpected<Error> bad_cell(const RowReader& rows, std::size_t column, std::string_view expected,
                               std::string_view fix) {
  const std::string cell = rows.text(column);
  return fail(Code::Corruption,
              cat("column ", quoted_cell(rows.columns()[column]), ": expected ", expected, ", got ",
                  cell.empty() ? "an empty cell" : quoted_cell(cell)),
              std::string(fix), rows.place());
}

Result<float> read_number(const RowReader& rows, std::size_t column, std::string_view fix) {
  const std::optional<double> value = rows.number(column);
  if (value && std::abs(*value) <= std::numeric_limits<float>::max())
    return static_cast<float>(*value);
  return bad_cell(rows, column, value ? "a finite float32" : "a number", fix);
}

}  // namespace paceline::train
