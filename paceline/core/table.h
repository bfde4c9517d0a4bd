#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"

// A table is a tensor whose gradient has only a few rows, such as an embedding (ADR 34). A trainer
// reads its rows from a Table, and writes their gradients to a RowGradient.
namespace paceline::core {

// A view of a worker's copy of one table. Its values stay the same until the step has ended.
struct Table {
  std::uint32_t rows = 0;
  std::uint64_t columns = 0;
  std::vector<Payload> pieces = {};  // Consecutive rows in float32, with one piece for each shard.
  // The rows that may differ from the worker's last step, perhaps with repetitions. Null means all.
  std::optional<std::vector<std::uint32_t>> changed = std::vector<std::uint32_t>();

  std::span<const float> row(std::uint32_t number) const;  // Requires number < rows.
};

// The gradient of one table, as a list of rows in any order. The entries of one row add up.
class RowGradient {
 public:
  explicit RowGradient(const Table& table) : rows_(table.rows), columns_(table.columns) {}

  // Fails, and adds nothing, if the table has no such row or its rows have another size.
  Status add(std::uint64_t row, std::span<const float> values);
  // Sorts the rows, and adds up the entries of each one in the order of their arrival.
  void coalesce();

  std::span<const std::uint32_t> numbers() const { return numbers_; }
  std::span<const float> values() const { return values_; }  // [numbers, columns]

 private:
  std::uint32_t rows_;
  std::uint64_t columns_;
  std::vector<std::uint32_t> numbers_;
  std::vector<float> values_;
};

}  // namespace paceline::core
