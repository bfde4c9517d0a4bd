#pragma once

#include <algorithm>
#include <iterator>
#include <string_view>
#include <utility>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/parameter_server/tables/table_cache.h"

namespace paceline::parameter_server::fuzzing {

// Writes the rows of a decoded section into a plain copy of its shard.
inline void write_plainly(std::span<const TablePart> parts, const RowSection& section,
                          std::span<float> shard) {
  for (std::size_t t = 0; t < parts.size(); ++t) {
    const Rows& rows = section.tables.at(t);
    const std::uint64_t columns = parts[t].columns;
    PACELINE_CHECK(rows.values.size() == rows.count * columns, "each row has its values");
    for (std::uint32_t i = 0; i < rows.count; ++i) {
      PACELINE_CHECK(rows.number(i) < parts[t].rows, "the table has the row");
      PACELINE_CHECK(i == 0 || rows.number(i - 1) < rows.number(i), "the rows ascend");
      std::ranges::copy(rows.values.subspan(i * columns, columns),
                        shard.subspan(parts[t].place_of(rows.number(i))).begin());
    }
  }
}

// The first four bytes choose the shapes of two tables. Pulls follow, each with five bytes and a
// section of rows. The five bytes are the section's size, the server's process, the version, the
// base plus 1, and the worker's next action. A worker's tables must equal the plain result of the
// pulls that it has taken, unless it has dropped its queue.
inline void fuzz_table_rows(std::string_view text) {
  const auto next = [&]() -> std::uint64_t {
    if (text.empty()) return 0;
    return static_cast<std::uint8_t>(std::exchange(text, text.substr(1)).front());
  };
  const std::vector<Tensor> tensors{{"dense", {1}},
                                    {"a", {1 + next() % 8, 1 + next() % 3}, TensorKind::Table},
                                    {"b", {1 + next() % 8, 1 + next() % 3}, TensorKind::Table}};
  const std::vector<protocol::Shard> shards{{0, "", 0, float_count(tensors)}};
  const std::vector<TablePart> parts = table_parts(parts_in(tensors, 0, shards[0].count));
  HeapPool pool;
  const std::vector<float> zero(1);
  const Payload dense = copy_of(std::as_bytes(std::span(zero)), pool);
  core::Outbox out;
  TableCache cache(out, tensors);
  cache.use_servers(shards);

  std::vector<float> trained(shards[0].count);  // The shard of the last step.
  std::vector<float> pulled = trained;
  while (!text.empty()) {
    const std::size_t size = next();
    protocol::Parameters head;
    head.rows.server_process = next();
    head.version = next();
    if (const Version base = next(); base > 0) head.rows.base = base - 1;
    const std::uint64_t action = next() % 4;
    const std::string_view bytes = text.substr(0, size);
    text.remove_prefix(bytes.size());
    const Payload rows = bytes.empty() ? nullptr : copy_of(std::as_bytes(std::span(bytes)), pool);

    core::Outputs outputs;
    out.begin({}, outputs);
    const Result<RowSection> section = decode_rows(parts, rows);
    const bool is_taken = cache.take(0, head, rows);
    PACELINE_CHECK(section || !is_taken, "the cache refuses invalid rows");
    const auto drops_queue = [](const core::Output& output) {
      return std::holds_alternative<core::Log>(output) &&
             std::get<core::Log>(output).level == core::Level::Debug;
    };
    if (std::ranges::any_of(outputs, drops_queue)) pulled = trained;
    std::vector<float> ignored(pulled.size());
    if (section) write_plainly(parts, *section, is_taken ? pulled : ignored);
    if (!is_taken || action == 0) continue;

    std::vector<std::byte> values;
    for (const core::Table& table : cache.advance()) {
      for (std::uint32_t row = 0; row < table.rows; ++row)
        std::ranges::copy(std::as_bytes(table.row(row)), std::back_inserter(values));
    }
    trained = pulled;
    PACELINE_CHECK(std::ranges::equal(values, std::as_bytes(std::span(trained).subspan(1))),
                   "the tables have the rows of all pulls");
    if (action == 2) cache.whole_shard(0, dense);
    if (action == 3) cache.use_servers(shards);
  }
}

}  // namespace paceline::parameter_server::fuzzing
