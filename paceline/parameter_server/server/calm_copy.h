#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/processing/processor.h"

namespace paceline::parameter_server {

// The weights to which a shard returns if stale gradients make training unstable (ADR 37).
//
// It copies all dense values. Tables may be huge, so it copies a row only before its first change.
// It needs one bit for each float of the tables to know these rows.
class CalmCopy {
 public:
  explicit CalmCopy(processing::Processor& processor = processing::serial_processor())
      : processor_(&processor) {}

  // Takes protocol::Update::calm, before that update. The tables follow the dense values.
  void follow(Version calm, std::span<const float> shard, std::size_t dense_count);
  // Call it before an update moves this row, which begins at float `place` of the shard.
  void keep_row(std::uint64_t place, std::span<const float> row);
  // Writes the copy back, and frees it. Returns the ascending places of the restored rows.
  std::vector<std::uint64_t> restore(std::span<float> shard);

 private:
  struct Row {
    std::uint64_t place = 0;
    std::size_t size = 0;
  };

  processing::Processor* processor_;
  Version calm_ = 0;
  processing::Vector dense_;
  std::vector<Row> rows_;
  std::vector<float> row_values_;  // In the order of `rows_`.
  std::vector<bool> is_kept_;      // By the row's place behind the dense values.
};

}  // namespace paceline::parameter_server
