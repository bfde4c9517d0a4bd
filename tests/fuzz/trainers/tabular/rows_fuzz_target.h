#pragma once

#include <sstream>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/trainers/tabular/schema.h"

namespace paceline::train {

// Reads the bytes in both formats, and as a schema.
inline void fuzz_rows(std::string_view bytes) {
  for (const auto read : {read_csv, read_npy}) {
    const auto rows = read(std::make_unique<std::istringstream>(std::string(bytes)), "name");
    Result<bool> has_row = rows ? (*rows)->next() : fail(rows.error());
    for (; has_row && *has_row; has_row = (*rows)->next()) {
      for (std::size_t i = 0; i < (*rows)->columns().size(); ++i) (void)read_number(**rows, i, "");
    }
    PACELINE_CHECK(has_row || has_row.error().where.starts_with("name"), "an error names the file");
  }
  (void)parse_schema(bytes);
}

}  // namespace paceline::train
