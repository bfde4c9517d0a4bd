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
namespace paceline::train {

// Recognizes other formats by their first bytes, and says how to convert them.
Status check_is_text(std::string_view start, const std::string& name);

// A record is the text of one row. A quoted cell may extend it over several lines.
struct CsvRecord {
  std::string text;
  std::uint64_t line = 0;  // Its first line, counted from 1.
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

class CsvSplitter {
 public:
  // Returns the cells without quotes and surrounding spaces, but at most kMaxColumns + 1. They are
  // valid until the next call, and while the record is unchanged.
  const std::vector<std::string_view>& split(const CsvRecord& record, char separator);
  const std::vector<std::string_view>& cells() const { return cells_; }

 private:
  void split_quoted(std::string_view text, char separator);

  std::vector<std::string_view> cells_;
  std::vector<std::string> unquoted_;
};

// Accepts the other mark between thousands, a currency sign and a percent sign, as in "$1,234.5".
std::optional<double> parse_csv_number(std::string_view cell, char decimal);

}  // namespace paceline::train
