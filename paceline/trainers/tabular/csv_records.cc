#include "paceline/trainers/tabular/csv_records.h"

#include <algorithm>
#include <utility>

#include <boost/token_functions.hpp>

#include "paceline/base/text.h"

namespace paceline::train {
namespace {

constexpr std::size_t kMaxRecordBytes = 16U << 20U;
constexpr char kEscape = '\0';  // No text file has this character.

bool is_blank(char c) { return c == ' ' || c == '\t'; }

// Returns whether a cell ends beside a quote. The range runs away from the quote, to either side.
bool borders_cell(auto begin, auto end, char separator) {
  if (separator == ' ') return begin == end || is_blank(*begin);
  const auto next = std::find_if(begin, end, [](char c) { return c != ' '; });
  return next == end || *next == separator;
}

enum class Quote : std::uint8_t { Closed, Open, Stray };

// RFC 4180 doubles a quote inside a quoted cell, where Boost.Tokenizer expects an escape character.
// This converts one line. A quote in the middle of a cell, as in `27" screen`, is an ordinary
// character. A quote from an earlier line must end with its cell, or else it has swallowed rows.
Quote append_escaped(std::string& record, std::string_view line, bool is_open, char separator) {
  bool spans_lines = is_open;
  for (std::size_t at = line.find('"'); at != line.npos; at = line.find('"')) {
    record += line.substr(0, at);
    const bool is_doubled = is_open && line.substr(at).starts_with("\"\"");
    line.remove_prefix(at + (is_doubled ? 2 : 1));
    if (is_doubled || (!is_open && !borders_cell(record.rbegin(), record.rend(), separator))) {
      record += kEscape;
    } else {
      if (std::exchange(spans_lines, false) && !borders_cell(line.begin(), line.end(), separator))
        return Quote::Stray;
      is_open = !is_open;
    }
    record += '"';
  }
  record += line;
  return is_open ? Quote::Open : Quote::Closed;
}

// Removes the marks from "1,234,567". Returns false if a group has another length.
bool remove_thousands(std::string& number, char mark) {
  const std::size_t first = number.find(mark);
  if (first == number.npos) return true;
  const std::size_t begin = number.starts_with('-') ? 1 : 0;
  if (first == begin || first > begin + 3 || number[begin] == '0') return false;
  const std::size_t end =
      std::min(number.find_first_not_of(cat("0123456789", mark), begin), number.size());
  if (end < first || (end - first) % 4 != 0 || number.find(mark, end) != number.npos) return false;
  for (std::size_t at = first; at < end; ++at) {
    if ((number[at] == mark) != ((at - first) % 4 == 0)) return false;
  }
  std::erase(number, mark);
  return true;
}

}  // namespace

Status check_is_text(std::string_view start, const std::string& name) {
  const auto needs = [&](std::string_view format, std::string fix) {
    return fail(Code::Corruption, cat("expected CSV, got ", format), std::move(fix), name);
  };
  const auto with_pandas = [&](std::string_view reader, std::string_view arguments = "") {
    return cat("convert it: python -c \"import pandas; pandas.", reader, "('", name, "'", arguments,
               ").to_csv('", stem_of(name), "-converted.csv', index=False)\"");
  };
  const bool is_binary = start.find('\0') != start.npos;
  if (!is_binary) return {};
  if (start.starts_with("PAR1")) return needs("Parquet", with_pandas("read_parquet"));
  if (start.starts_with("ARROW1")) return needs("Feather", with_pandas("read_feather"));
  if (name.ends_with(".xlsx") || name.ends_with(".xls"))
    return needs("an Excel file", with_pandas("read_excel"));
  if (start.starts_with("\xFF\xFE") || start.starts_with("\xFE\xFF"))
    return needs("UTF-16", cat("convert it: iconv -f UTF-16 -t UTF-8 ", name, " > converted.csv"));
  return needs("a binary file", "unpack it, or save it as CSV. Only gzip needs no unpacking");
}

Status CsvRecords::read_more() {
  constexpr std::size_t kMinChunkBytes = 1U << 14U;
  buffer_.erase(0, std::exchange(unread_, 0));
  const std::size_t kept = buffer_.size();
  buffer_.resize(kept + std::max(kept, kMinChunkBytes));  // A long line doubles the buffer.
  const auto count = bytes_.read(std::span(buffer_).subspan(kept));
  if (!count) return fail(count.error());
  buffer_.resize(kept + *count);
  is_at_end_ = *count == 0;
  return {};
}

// Returns nothing at the end of the file. A line ends with LF, CR LF or CR.
Result<std::optional<std::string_view>> CsvRecords::read_line() {
  const auto ends_line = [](char c) { return c == '\n' || c == '\r' || c == kEscape; };
  while (true) {
    const std::string_view rest = std::string_view(buffer_).substr(unread_);
    const std::string_view line(rest.begin(), std::ranges::find_if(rest, ends_line));
    const std::string_view end = rest.substr(line.size(), 2);
    if (end.starts_with(kEscape) || line.size() > kMaxRecordBytes) {
      return fail(Code::Corruption, "expected a line of text", "save the table as CSV again",
                  cat(name_, ":", lines_ + 1));
    }
    if (is_at_end_ && rest.empty()) return std::nullopt;
    if (is_at_end_ || end.size() == 2 || end == "\n") {
      unread_ += line.size() + (end == "\r\n" ? 2 : std::min<std::size_t>(end.size(), 1));
      ++lines_;
      return line;
    }
    if (auto ok = read_more(); !ok) return fail(ok.error());
  }
}

Result<bool> CsvRecords::read(CsvRecord& record) {
  record.text.clear();
  record.line = lines_ + 1;
  Quote quote = Quote::Closed;
  do {
    const auto line = read_line();
    if (!line) return fail(line.error());
    const bool is_open = quote == Quote::Open;
    if (!*line && !is_open) return false;
    if (!*line || record.text.size() > kMaxRecordBytes) break;
    if (is_open) record.text += '\n';
    quote = append_escaped(record.text, **line, is_open, separator_);
  } while (quote == Quote::Open);
  if (quote == Quote::Closed) return true;
  return fail(Code::Corruption, "a quote is not closed", "close it, or delete it",
              cat(name_, ":", record.line));
}

const std::vector<std::string_view>& CsvSplitter::split(const CsvRecord& record, char separator) {
  cells_.clear();
  std::string_view rest = record.text;
  if (rest.find('"') != rest.npos) {
    split_quoted(rest, separator);
    return cells_;
  }
  const bool by_blanks = separator == ' ';
  while (cells_.size() <= kMaxColumns) {
    const std::size_t end = by_blanks ? rest.find_first_of(" \t") : rest.find(separator);
    if (const auto cell = trim(rest.substr(0, end)); !by_blanks || !cell.empty())
      cells_.push_back(cell);
    if (end == rest.npos) break;
    rest.remove_prefix(end + 1);
  }
  return cells_;
}

// The strings keep their memory from row to row.
void CsvSplitter::split_quoted(std::string_view text, char separator) {
  const bool by_blanks = separator == ' ';
  boost::escaped_list_separator<char> read_cell(std::string(1, kEscape),
                                                by_blanks ? " \t" : cat(separator), "\"");
  const char* at = text.data();
  const char* const end = at + text.size();
  std::size_t count = 0;
  while (count <= kMaxColumns) {
    if (count == unquoted_.size()) unquoted_.emplace_back();
    if (!read_cell(at, end, unquoted_[count])) break;
    if (!by_blanks || !unquoted_[count].empty()) ++count;
  }
  for (const std::string& cell : std::span(unquoted_).first(count)) cells_.push_back(trim(cell));
}

std::optional<double> parse_csv_number(std::string_view cell, char decimal) {
  if (const auto plain = decimal == '.' ? parse_double(cell) : std::nullopt) return plain;
  const bool is_negative = cell.starts_with('-');
  if (is_negative || cell.starts_with('+')) cell.remove_prefix(1);
  for (const std::string_view sign : {"$", "\u20AC", "\u00A3", "%"}) {
    if (cell.starts_with(sign)) cell.remove_prefix(sign.size());
    if (cell.ends_with(sign)) cell.remove_suffix(sign.size());
  }
  std::string number = cat(is_negative ? "-" : "", trim(cell));
  if (!remove_thousands(number, decimal == '.' ? ',' : '.')) return std::nullopt;
  std::ranges::replace(number, ',', '.');
  return parse_double(number);
}

}  // namespace paceline::train
