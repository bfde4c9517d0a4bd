#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/row_reader.h"

// The syntax of CSV: lines, quotes, separators and numbers. csv.cc guesses a file's format on top.
namespace paceline::trainers {

// Recognizes other formats by their first bytes, and says how to convert them.
Status check_is_text(std::string_view start, const std::string& name);

// A record holds the cells of one row, but at most kMaxColumns + 1. A quoted cell may extend it
// over several lines.
struct CsvRecord {
  std::size_t size() const { return ends.size(); }
  std::string_view cell(std::size_t column) const;  // Without quotes and surrounding spaces.
  std::vector<std::string> cells() const;

  std::string text;               // All cells in one string, so that a row needs no allocation.
  std::vector<std::size_t> ends;  // End of each cell in `text`.
  std::uint64_t line = 0;         // First line, counted from 1.
  bool is_blank = false;          // The line has only white space.
};

class CsvRecords {
 public:
  CsvRecords(ByteStream bytes, std::string name, char separator)
      : bytes_(std::move(bytes)), name_(std::move(name)), separator_(separator) {}

  // Returns false at the end of the file. An empty line is a record too.
  Result<bool> read(CsvRecord& record);
  double progress() const { return bytes_.progress(); }
  const std::string& name() const { return name_; }

 private:
  Result<std::optional<std::string_view>> read_line();
  Status read_more();

  ByteStream bytes_;
  std::string name_;
  char separator_;
  std::string buffer_;
  std::size_t unread_ = 0;  // Offset in the buffer.
  bool is_at_end_ = false;  // The buffer has the rest of the file.
  std::uint64_t lines_ = 0;
};

// Accepts the other mark between thousands, a currency sign and a percent sign, as in "$1,234.5".
std::optional<double> parse_csv_number(std::string_view cell, char decimal);
// Also accepts spaces or apostrophes between thousands, a Unicode minus, and "(5)" or "5-" for -5.
std::optional<double> parse_typeset_number(std::string_view cell, char decimal);

}  // namespace paceline::trainers
