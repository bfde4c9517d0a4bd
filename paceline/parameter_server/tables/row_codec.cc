#include "paceline/parameter_server/tables/row_codec.h"

#include <algorithm>
#include <functional>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

// Removes `count` values from the front of the bytes. Requires that there are enough.
template <typename T>
std::span<const T> take_front(std::span<const std::byte>& bytes, std::size_t count) {
  const std::span<const T> values(reinterpret_cast<const T*>(bytes.data()), count);
  bytes = bytes.subspan(values.size_bytes());
  return values;
}

Result<Rows> take_rows(const TablePart& part, std::span<const std::byte>& bytes) {
  const auto wrong = [&](const std::string& what) {
    return invalid(cat("table ", part.table, " has ", what));
  };
  const std::size_t size = bytes.size();
  if (size < sizeof(std::uint32_t)) return wrong("no count of rows");
  Rows rows{take_front<std::uint32_t>(bytes, 1).front()};
  if (rows.count > part.rows) return wrong(cat(rows.count, " rows in a shard of ", part.rows));
  if (size < encoded_size(part, rows.count)) return wrong("too few bytes for its rows");
  if (rows.count < part.rows) rows.numbers = take_front<std::uint32_t>(bytes, rows.count);
  if (std::ranges::adjacent_find(rows.numbers, std::greater_equal{}) != rows.numbers.end())
    return wrong("row numbers that are out of order");
  if (!rows.numbers.empty() && rows.numbers.back() >= part.rows)
    return wrong(cat("the row number ", rows.numbers.back(), " in a shard of ", part.rows));
  rows.values = take_front<float>(bytes, rows.count * part.columns);
  return rows;
}

void append_count(std::uint32_t count, Draft& draft) {
  draft.append(std::as_bytes(std::span(&count, 1)));
}

}  // namespace

std::vector<TablePart> table_parts(std::span<const ShardPart> parts) {
  std::vector<TablePart> tables;
  std::size_t table = 0;
  std::uint64_t first = 0;
  for (const ShardPart& part : parts) {
    if (part.kind == TensorKind::Table && part.count > 0) {
      const auto rows = static_cast<std::uint32_t>(part.count / part.columns);
      tables.push_back({table, first, rows, part.columns});
    }
    table += part.kind == TensorKind::Table;
    first += part.count;
  }
  return tables;
}

std::uint64_t dense_count_of(const protocol::Configure& shard) {
  const std::vector<TablePart> tables = table_parts(shard.parts);
  return tables.empty() ? shard.count : tables.front().first;
}

std::size_t encoded_size(const TablePart& part, std::size_t count) {
  const std::size_t numbers = count < part.rows ? count : 0;
  return (1 + numbers) * sizeof(std::uint32_t) + count * part.columns * sizeof(float);
}

void append_numbers(const TablePart& part, std::span<const std::uint32_t> numbers, Draft& draft) {
  append_count(static_cast<std::uint32_t>(numbers.size()), draft);
  if (numbers.size() < part.rows) draft.append(std::as_bytes(numbers));
}

void append_all_rows(const TablePart& part, std::span<const float> values, Draft& draft) {
  append_count(part.rows, draft);
  draft.append(std::as_bytes(values));
}

Result<RowSection> decode_rows(std::span<const TablePart> parts, Payload payload) {
  RowSection section{std::move(payload)};
  std::span<const std::byte> bytes;
  if (section.payload) bytes = section.payload->bytes();
  for (const TablePart& part : parts) {
    const Result<Rows> rows = take_rows(part, bytes);
    if (!rows) return fail(rows.error());
    section.tables.push_back(*rows);
  }
  if (bytes.empty()) return section;
  return invalid(cat(bytes.size(), " bytes follow the last row"));
}

SplitPayload split_payload(const Payload& payload, std::uint64_t row_bytes) {
  if (row_bytes == 0) return {nullptr, payload};
  const std::size_t cut = std::min<std::size_t>(row_bytes, size_of(payload));
  return {slice(payload, 0, cut), slice(payload, cut, size_of(payload) - cut)};
}

}  // namespace paceline::parameter_server
