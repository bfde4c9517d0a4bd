#include <algorithm>
#include <cstdint>
#include <set>
#include <string_view>
#include <utility>

#include <boost/token_functions.hpp>

#include "paceline/base/text.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::train {
namespace {

constexpr std::size_t kMaxRecordBytes = 16U << 20U;
constexpr std::string_view kSeparators = ",;\t";
constexpr char kEscape = '\0';  // No text file has this character.

// RFC 4180 doubles a quote inside a quoted cell, where Boost.Tokenizer expects an escape character.
// This converts one line, and returns whether a quote is open at its end. A quote in the middle of
// a cell, as in `27" screen`, is an ordinary character.
bool append_escaped(std::string& record, std::string_view line, bool is_open) {
  for (std::size_t at = line.find('"'); at != line.npos; at = line.find('"')) {
    record += line.substr(0, at);
    const bool is_doubled = is_open && line.substr(at).starts_with("\"\"");
    const std::size_t before = record.find_last_not_of(' ');
    const bool begins_cell = before == record.npos || kSeparators.find(record[before]) != line.npos;
    if (is_doubled || (!is_open && !begins_cell)) {
      record += kEscape;
    } else {
      is_open = !is_open;
    }
    record += '"';
    line.remove_prefix(at + (is_doubled ? 2 : 1));
  }
  record += line;
  return is_open;
}

class CsvReader final : public RowReader {
 public:
  CsvReader(std::unique_ptr<std::istream> in, std::string name)
      : in_(std::move(in)), name_(std::move(name)) {}

  Status read_header() {
    const auto has_record = read_record();
    if (!has_record) return fail(has_record.error());
    if (!*has_record) return fail(Code::Corruption, "the file is empty", kNeedsHeader, name_);
    if (!is_utf8(record_)) return bad("the header is not UTF-8", kNeedsText);
    separator_ = std::ranges::max(kSeparators, {}, [&](char c) { return split_cells(c); });
    if (split_cells(separator_) > kMaxColumns)
      return bad(cat("the file has more than ", kMaxColumns, " columns"), "use fewer");
    for (std::size_t i = 0; i < cells_.size(); ++i) columns_.push_back(text(i));
    if (is_data_row()) return bad("expected the names of the columns, got numbers", kNeedsHeader);
    std::set<std::string> seen;
    for (const std::string& column : columns_) {
      if (column.empty() || seen.insert(column).second) continue;
      return bad(cat("two columns are called ", quoted_cell(column)), kNeedsHeader);
    }
    return {};
  }

  const std::vector<std::string>& columns() const override { return columns_; }

  Result<bool> next() override {
    const std::uint64_t next_line = lines_ + 1;
    const auto has_record = read_record();
    if (!has_record || !*has_record) return has_record;
    if (columns_.size() == 1 && first_line_ != next_line)
      return bad("the line before is an empty cell", "fill it in, or delete it");
    if (split_cells(separator_) == columns_.size()) return true;
    return bad(cat("expected ", columns_.size(), " cells, as in the header, got ", cells_.size()),
               "complete or delete this row, and quote each cell that contains the separator");
  }

  std::string text(std::size_t column) const override { return std::string(trim(cells_[column])); }

  std::optional<double> number(std::size_t column) const override {
    const std::string_view cell = trim(cells_[column]);
    if (const auto value = parse_double(cell.substr(cell.starts_with('+') ? 1 : 0))) return value;
    if (cell == "True" || cell == "true" || cell == "TRUE") return 1;
    if (cell == "False" || cell == "false" || cell == "FALSE") return 0;
    return std::nullopt;
  }

  std::string place() const override { return cat(name_, ":", first_line_); }

 private:
  static constexpr const char* kNeedsHeader = "the first line must give each column its own name";
  static constexpr const char* kNeedsText = "save the table as an uncompressed CSV file in UTF-8";

  tl::unexpected<Error> bad(std::string what, std::string fix) const {
    return fail(Code::Corruption, std::move(what), std::move(fix), place());
  }

  // pandas calls the columns of an array 0, 1, 2 and so on.
  bool is_data_row() const {
    bool counts_up = true;
    for (std::size_t i = 0; i < columns_.size(); ++i) {
      if (!parse_double(columns_[i])) return false;
      counts_up = counts_up && columns_[i] == cat(i);
    }
    return !counts_up;
  }

  // Returns nothing at the end of the file.
  Result<std::optional<std::string_view>> read_line() {
    constexpr std::string_view kByteOrderMark = "\xEF\xBB\xBF";
    in_->getline(line_.get(), kMaxRecordBytes);
    if (in_->bad())
      return fail(Code::Refused, "the file cannot be read", "check its disk", place());
    const auto count = static_cast<std::size_t>(in_->gcount());
    if (count == 0) return std::nullopt;
    std::string_view line(line_.get(), in_->good() ? count - 1 : count);
    if (in_->fail() || line.find(kEscape) != line.npos)
      return bad("expected a line of text", kNeedsText);
    if (lines_++ == 0 && line.starts_with(kByteOrderMark))
      line.remove_prefix(kByteOrderMark.size());
    if (line.ends_with('\r')) line.remove_suffix(1);
    return line;
  }

  // Skips empty lines. A quoted cell may have several lines.
  Result<bool> read_record() {
    record_.clear();
    bool is_open = false;
    while (record_.empty() || is_open) {
      if (!is_open) first_line_ = lines_ + 1;
      const auto line = read_line();
      if (!line) return fail(line.error());
      if (is_open && (!*line || record_.size() > kMaxRecordBytes))
        return bad("a quote is not closed", "close it, or delete it");
      if (!*line) return false;
      if (is_open) record_ += '\n';
      is_open = append_escaped(record_, **line, is_open);
    }
    return true;
  }

  // Returns the number of cells. The strings keep their memory from row to row.
  std::size_t split_cells(char separator) {
    boost::escaped_list_separator<char> read_cell(kEscape, separator, '"');
    const char* at = record_.data();
    const char* const end = at + record_.size();
    std::size_t count = 0;
    for (; count <= kMaxColumns; ++count) {
      if (count == cells_.size()) cells_.emplace_back();
      if (!read_cell(at, end, cells_[count])) break;
    }
    cells_.resize(count);
    return count;
  }

  std::unique_ptr<std::istream> in_;
  std::string name_;
  // Untouched pages of this buffer need no memory.
  std::unique_ptr<char[]> line_ = std::make_unique_for_overwrite<char[]>(kMaxRecordBytes);
  std::uint64_t lines_ = 0;       // Lines read so far.
  std::uint64_t first_line_ = 0;  // Line on which the current record begins, counted from 1.
  char separator_ = ',';
  std::string record_;
  std::vector<std::string> cells_;
  std::vector<std::string> columns_;
};

}  // namespace

Result<std::unique_ptr<RowReader>> read_csv(std::unique_ptr<std::istream> in, std::string name) {
  auto reader = std::make_unique<CsvReader>(std::move(in), std::move(name));
  if (auto ok = reader->read_header(); !ok) return fail(ok.error());
  return reader;
}

}  // namespace paceline::train
