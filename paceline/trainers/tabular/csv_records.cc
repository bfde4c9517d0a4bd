#include "paceline/trainers/tabular/csv_records.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

constexpr std::size_t kMaxRecordBytes = 16U << 20U;

enum class Quote : std::uint8_t { Closed, Open, Stray };

// Moves the text up to the closing quote from `line` to `text`. RFC 4180 doubles a quote inside a
// quoted cell. Returns false if the line ends first.
bool take_quoted(std::string_view& line, std::string& text) {
  for (std::size_t at = line.find('"'); at != line.npos; at = line.find('"')) {
    text += line.substr(0, at);
    line.remove_prefix(at + 1);
    if (!line.starts_with('"')) return true;
    text += '"';
    line.remove_prefix(1);
  }
  text += line;
  text += '\n';
  return false;
}

// Adds the cells of one line. A quote in the middle of a cell, as in `27" screen`, is an ordinary
// character. A quote from an earlier line must end with its cell, or else it has swallowed rows.
Quote append_cells(CsvRecord& record, std::string_view line, bool is_open, char separator) {
  const bool by_blanks = separator == ' ';
  while (true) {
    if (!is_open) line.remove_prefix(std::min(line.find_first_not_of(' '), line.size()));
    const bool opens = !is_open && line.starts_with('"');
    if (opens) line.remove_prefix(1);
    if ((is_open || opens) && !take_quoted(line, record.text)) return Quote::Open;
    const std::size_t end = by_blanks ? line.find_first_of(" \t") : line.find(separator);
    const std::string_view unquoted = line.substr(0, end);
    if (is_open && unquoted.find_first_not_of(' ') != unquoted.npos) return Quote::Stray;
    is_open = false;
    record.text += unquoted;
    const bool is_empty = record.text.size() == (record.ends.empty() ? 0 : record.ends.back());
    if (record.size() <= kMaxColumns && !(by_blanks && is_empty))
      record.ends.push_back(record.text.size());
    if (end == line.npos) return Quote::Closed;
    line.remove_prefix(end + 1);
  }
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

std::string_view without_unit(std::string_view cell) {
  for (const std::string_view sign : {"$", "\u20AC", "\u00A3", "%"}) {
    if (cell.starts_with(sign)) cell.remove_prefix(sign.size());
    if (cell.ends_with(sign)) cell.remove_suffix(sign.size());
  }
  return trim(cell);
}

void replace_each(std::string& text, std::string_view from, std::string_view to) {
  for (std::size_t at = text.find(from); at != text.npos; at = text.find(from, at))
    text.replace(at, from.size(), to);
}

tl::unexpected<Error> row_too_long(std::string place) {
  return fail(Code::Corruption,
              cat("the row exceeds the limit of ", kMaxRecordBytes >> 20U, " MiB"),
              "shorten its cells, or close its quote", std::move(place));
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
    return needs("UTF-16", "add --set data.encoding=UTF-16");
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
  const auto ends_line = [](char c) { return c == '\n' || c == '\r' || c == '\0'; };
  while (true) {
    const std::string_view rest = std::string_view(buffer_).substr(unread_);
    const std::string_view line(rest.begin(), std::ranges::find_if(rest, ends_line));
    const std::string_view end = rest.substr(line.size(), 2);
    if (line.size() > kMaxRecordBytes) return row_too_long(cat(name_, ":", lines_ + 1));
    if (end.starts_with('\0')) {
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
  record.ends.clear();
  record.line = lines_ + 1;
  std::size_t bytes = 0;
  Quote quote = Quote::Closed;
  do {
    const auto line = read_line();
    if (!line) return fail(line.error());
    const bool is_open = quote == Quote::Open;
    if (!*line && !is_open) return false;
    if (!*line) break;
    if (bytes > kMaxRecordBytes) return row_too_long(cat(name_, ":", record.line));
    bytes += (*line)->size() + (is_open ? 1 : 0);
    record.is_blank = trim(**line).empty();
    quote = append_cells(record, **line, is_open, separator_);
  } while (quote == Quote::Open);
  if (quote == Quote::Closed) return true;
  return fail(Code::Corruption, "a quote is not closed", "close it, or delete it",
              cat(name_, ":", record.line));
}

std::string_view CsvRecord::cell(std::size_t column) const {
  const std::size_t begin = column == 0 ? 0 : ends[column - 1];
  return trim(std::string_view(text).substr(begin, ends[column] - begin));
}

std::vector<std::string> CsvRecord::cells() const {
  std::vector<std::string> all;
  for (std::size_t column = 0; column < size(); ++column) all.emplace_back(cell(column));
  return all;
}

std::optional<double> parse_csv_number(std::string_view cell, char decimal) {
  if (const auto plain = decimal == '.' ? parse_double(cell) : std::nullopt) return plain;
  const bool is_negative = cell.starts_with('-');
  if (is_negative || cell.starts_with('+')) cell.remove_prefix(1);
  std::string number = cat(is_negative ? "-" : "", without_unit(cell));
  if (!remove_thousands(number, decimal == '.' ? ',' : '.')) return std::nullopt;
  std::ranges::replace(number, ',', '.');
  return parse_double(number);
}

std::optional<double> parse_typeset_number(std::string_view cell, char decimal) {
  constexpr std::size_t kMaxBytes = 64;
  if (cell.size() > kMaxBytes || cell.find_first_of("0123456789") == cell.npos) return std::nullopt;
  std::string text(cell);
  replace_each(text, "\u2212", "-");
  for (const std::string_view space : {"\u00A0", "\u202F", "\u2009", "\u2019", "'"})
    replace_each(text, space, " ");
  std::string_view rest = without_unit(trim(text));
  const bool has_brackets = rest.starts_with('(') && rest.ends_with(')');
  if (has_brackets) rest = trim(rest.substr(1, rest.size() - 2));
  const bool has_minus = !has_brackets && (rest.starts_with('-') || rest.ends_with('-'));
  if (has_minus) rest = rest.substr(rest.starts_with('-') ? 1 : 0, rest.size() - 1);
  std::string number = cat(has_brackets || has_minus ? "-" : "", without_unit(rest));
  return remove_thousands(number, ' ') ? parse_csv_number(number, decimal) : std::nullopt;
}

}  // namespace paceline::trainers
