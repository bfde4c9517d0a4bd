#pragma once

#include <cstddef>
#include <istream>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"

namespace paceline::train {

inline constexpr std::size_t kMaxColumns = 1U << 16U;

// Reads a table row by row, so that its memory does not grow with the file. Bad content gives
// Code::Corruption, with the file and the place in Error::where.
class RowReader {
 public:
  virtual ~RowReader() = default;

  // Names of the columns. An array's columns are called "0", "1" and so on.
  virtual const std::vector<std::string>& columns() const = 0;
  // Advances to the next row. Returns false at the end of the file.
  virtual Result<bool> next() = 0;

  // The remaining functions describe the current row.
  virtual std::string text(std::size_t column) const = 0;
  // Returns nothing for a text. A number may be infinite or NaN.
  virtual std::optional<double> number(std::size_t column) const = 0;
  virtual std::string place() const = 0;  // "table.csv:12" or "table.npy[11]"
};

// Reads UTF-8 text as in RFC 4180. The first line names the columns, and shows whether commas,
// semicolons or tabs separate them. Errors call the file `name`.
Result<std::unique_ptr<RowReader>> read_csv(std::unique_ptr<std::istream> in, std::string name);

// Reads a little-endian array of floats, integers or booleans, as numpy.save() writes it (NEP 1).
// The first dimension counts the rows, and the others are flattened.
Result<std::unique_ptr<RowReader>> read_npy(std::unique_ptr<std::istream> in, std::string name);

// Opens a .npy file, or any other file as CSV.
Result<std::unique_ptr<RowReader>> open_rows(const std::string& path);

// Quotes a cell for an error message. It cuts a long text, and replaces control characters.
std::string quoted_cell(std::string text);
bool is_utf8(const std::string& text);

}  // namespace paceline::train
