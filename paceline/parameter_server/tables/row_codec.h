#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/protocol/messages.h"

// The section of rows with which a push or a pull begins, if its shard has tables (ADR 34). It has
// these fields for each table of the shard:
//
//   uint32                  count
//   uint32 [count]          ascending row numbers, from the table's first row in this shard.
//                           They are left out if the section has all rows
//   float32 [count, columns]
namespace paceline::parameter_server {

// The rows that one table has in one shard.
struct TablePart {
  std::size_t table = 0;    // Index among the model's tables.
  std::uint64_t first = 0;  // Place in the shard, in floats.
  std::uint32_t rows = 0;   // At least 1.
  std::uint64_t columns = 0;

  std::uint64_t place_of(std::uint32_t row) const { return first + row * columns; }
  std::uint64_t end() const { return place_of(rows); }
};
// `parts` has one entry for each tensor of the model, as from parts_in().
std::vector<TablePart> table_parts(std::span<const ShardPart> parts);
// Counts the floats of a server's shard that lie in front of its tables.
std::uint64_t dense_count_of(const protocol::Configure& shard);

// Some rows of a TablePart.
struct Rows {
  std::uint32_t count = 0;
  std::span<const std::uint32_t> numbers = {};  // [count] Empty if these are all rows.
  std::span<const float> values = {};           // [count, columns]

  std::uint32_t number(std::uint32_t index) const {
    return numbers.empty() ? index : numbers[index];
  }
};

// A decoded section.
struct RowSection {
  Payload payload = {};           // Owns the memory of `tables`.
  std::vector<Rows> tables = {};  // [table parts]
};

// Returns the bytes of `count` rows in a section.
std::size_t encoded_size(const TablePart& part, std::size_t count);
// Appends the fields in front of the values. The caller appends the values.
void append_numbers(const TablePart& part, std::span<const std::uint32_t> numbers, Draft& draft);
void append_all_rows(const TablePart& part, std::span<const float> values, Draft& draft);

// Decodes a peer's section without a copy. It fails for a row number that is out of range or out of
// order, and for a wrong size. It does not read the values.
Result<RowSection> decode_rows(std::span<const TablePart> parts, Payload payload);

// A payload of Push or Parameters, cut behind its section of rows. An empty side is null.
struct SplitPayload {
  Payload rows;
  Payload dense;
};
// A peer may state too many bytes. Then all bytes count as rows, which fail to decode.
SplitPayload split_payload(const Payload& payload, std::uint64_t row_bytes);

}  // namespace paceline::parameter_server
