#pragma once

#include <algorithm>
#include <cmath>
#include <functional>
#include <memory>
#include <span>
#include <string_view>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/bytes.h"
#include "paceline/base/check.h"
#include "paceline/trainers/tabular/encoder.h"
#include "paceline/trainers/tabular/npy.h"
#include "paceline/trainers/tabular/profile.h"

namespace paceline::trainers {

using OpenRows = std::function<Result<std::unique_ptr<RowReader>>()>;

// Delivers the bytes in pieces, so that lines and quotes cross the reader's buffers.
inline ByteStream stream_of(std::string_view bytes, std::size_t piece) {
  return {[bytes, piece](std::span<char> buffer) mutable -> Result<std::size_t> {
    const std::size_t count = bytes.copy(buffer.data(), std::min(piece, buffer.size()));
    bytes.remove_prefix(count);
    return count;
  }};
}

inline void for_each_fuzzed_row(RowReader& rows, const std::function<void()>& visit) {
  Result<bool> has_row = rows.next();
  for (; has_row && *has_row; has_row = rows.next()) visit();
  PACELINE_CHECK(has_row || has_row.error().where.starts_with("name"), "an error names the file");
}

// The first column is the target.
inline std::optional<Schema> fuzzed_schema(RowReader& rows) {
  Schema schema{.columns = rows.columns().size(), .has_header = rows.has_header()};
  const CellReader cells(schema.missing);
  const ProfileOptions options{.columns = schema.columns, .max_categories = 3};
  TargetProfile target({rows.columns()[0]}, ColumnType::Auto);
  std::vector<FeatureProfile> features;
  for (std::size_t i = 1; i < schema.columns; ++i)
    features.emplace_back(Column{rows.columns()[i], i}, static_cast<ColumnType>(i % 4 % 3),
                          options);
  for_each_fuzzed_row(rows, [&] {
    target.add(rows, 0, cells.read(rows, 0), true);
    for (FeatureProfile& feature : features) feature.add(rows, cells);
  });
  for (const FeatureProfile& feature : features) {
    for (const Column& column : feature.decide().features) schema.features.push_back(column);
  }
  if (!target.decide(schema) || schema.features.empty()) return std::nullopt;
  return schema;
}

inline void fuzz_table(const OpenRows& open) {
  auto rows = open();
  const auto schema = rows ? fuzzed_schema(**rows) : std::nullopt;
  if (!schema) return;
  PACELINE_CHECK(parse_schema(to_json(*schema).dump()) == *schema, "a schema survives its JSON");
  rows = open();
  RowEncoder features = RowEncoder::bind(*schema, **rows, "name").value();
  TargetEncoder targets(*schema, TargetEncoder::Outliers::Keep);
  std::vector<float> codes(schema->features.size());
  std::vector<float> inputs(static_cast<std::size_t>(schema->input_shape().size()));
  for_each_fuzzed_row(**rows, [&] {
    const auto target = targets.encode(**rows, 0);
    if (!(*rows)->check_number(0) || !features.encode(**rows, codes)) return;  // Ambiguous.
    PACELINE_CHECK(target && std::isfinite(target->value_or(0)), "the schema knows each label");
    expand(schema->features, codes.data(), inputs.data());
    for (const float input : inputs) PACELINE_CHECK(std::isfinite(input), "all inputs are finite");
  });
}

// Reads the bytes in both formats, derives a schema, and encodes the rows with it.
inline void fuzz_rows(std::string_view bytes) {
  if (bytes.empty()) return;
  fuzz_table([&] { return read_csv(stream_of(bytes, 100 + bytes.size() % 7), "name", {}, {}); });
  HeapPool pool;
  const Payload file = copy_of(std::as_bytes(std::span(bytes)), pool);
  fuzz_table([&] { return NpyArray::parse(file, "name").and_then(read_npy); });
}

}  // namespace paceline::trainers
