// Reads a CSV file whose format is unknown. Its first records show the separator, the decimal mark
// and whether it has a header.

#include <algorithm>
#include <cmath>
#include <map>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/tabular/csv_records.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::trainers {
namespace {

using Cells = std::vector<std::vector<std::string>>;  // [rows, columns]

// The first bytes of a file, without a byte order mark.
struct Head {
  std::string text;
  bool is_whole = false;  // The file has no more bytes.
};

Result<Head> read_head(ByteStream& bytes, const std::string& name) {
  constexpr std::size_t kChunkBytes = 1U << 14U;
  constexpr std::size_t kUsualBytes = 1U << 20U;
  constexpr std::size_t kMaxBytes = 1U << 25U;
  constexpr std::ptrdiff_t kMinLineEnds = 6;
  constexpr std::string_view kByteOrderMark = "\xEF\xBB\xBF";
  Head head;
  std::string chunk(kChunkBytes, '\0');
  std::ptrdiff_t line_ends = 0;
  while (!head.is_whole &&
         head.text.size() < (line_ends < kMinLineEnds ? kMaxBytes : kUsualBytes)) {
    const auto count = bytes.read(chunk);
    if (!count) return fail(count.error());
    const std::string_view more(chunk.data(), *count);
    line_ends += std::ranges::count_if(more, [](char c) { return c == '\n' || c == '\r'; });
    head.text += more;
    head.is_whole = more.empty();
  }
  if (auto ok = check_is_text(head.text, name); !ok) return fail(ok.error());
  if (head.text.starts_with(kByteOrderMark)) head.text.erase(0, kByteOrderMark.size());
  return head;
}

// Returns a stream of the head's bytes, and then of the rest, which may be empty.
ByteStream stream_from(const Head& head, ByteStream rest) {
  const auto read = [text = head.text, at = std::size_t{0},
                     more = head.is_whole ? nullptr : rest.read](
                        std::span<char> buffer) mutable -> Result<std::size_t> {
    if (at == text.size() && more) return more(buffer);
    const std::size_t count = text.copy(buffer.data(), buffer.size(), at);
    at += count;
    return count;
  };
  return {read, std::move(rest.progress)};
}

// The first rows of a file, as one separator divides them.
struct Sample {
  Cells rows = {{}};       // Only the rows with as many cells as the first one.
  bool is_regular = true;  // No row was left out.

  std::size_t width() const { return rows.front().size(); }
};

Sample sample_of(const Head& head, char separator) {
  constexpr std::size_t kMaxRecords = 1000;
  CsvRecords records(stream_from(head, {}), {}, separator);
  std::vector<CsvRecord> found;
  for (CsvRecord record; found.size() <= kMaxRecords && records.read(record).value_or(false);) {
    if (!record.is_blank) found.push_back(record);
  }
  if (!head.is_whole && found.size() > 1) found.pop_back();  // It may be cut off.
  Sample sample;
  for (const CsvRecord& record : found) {
    if (&record == &found.front()) {
      sample.rows = {record.cells()};
    } else if (record.size() == sample.width()) {
      sample.rows.push_back(record.cells());
    } else {
      sample.is_regular = false;
    }
  }
  return sample;
}

// A comma may also be a decimal mark, and a space a part of a text. So these two come last.
char guess_separator(const Head& head) {
  char widest = ',';
  std::size_t max_width = 1;
  for (const char separator : {'\t', ';', '|', ','}) {
    const Sample sample = sample_of(head, separator);
    if (sample.width() > 1 && sample.is_regular) return separator;
    if (sample.width() > max_width) widest = separator;
    max_width = std::max(max_width, sample.width());
  }
  if (max_width > 1) return widest;
  const Sample sample = sample_of(head, ' ');
  const auto is_number = [](const std::string& cell) { return parse_double(cell).has_value(); };
  const bool has_numbers = std::ranges::any_of(sample.rows.back(), is_number);
  return sample.width() > 1 && sample.is_regular && has_numbers ? ' ' : ',';
}

// "1,5" and "1,234.5" show the decimal mark, but "1,234" could mean two things. In a column that
// also has integers such as "950", its mark separates thousands.
char guess_decimal(const Cells& rows, char separator, const CsvHints& hints) {
  std::ptrdiff_t for_comma = 0;  // The cells that need a comma, minus those that need a point.
  std::optional<char> doubtful;
  for (std::size_t column = 0; column < rows.front().size(); ++column) {
    std::optional<char> mark;
    bool has_integers = false;
    for (const auto& row : rows) {
      const auto with_point = parse_csv_number(row[column], '.');
      const auto with_comma = parse_csv_number(row[column], ',');
      for_comma += (with_comma ? 1 : 0) - (with_point ? 1 : 0);
      if (!with_point || !with_comma || std::isnan(*with_point)) continue;
      if (with_point == with_comma) has_integers = true;
      if (with_point != with_comma) mark = row[column].find(',') == std::string::npos ? '.' : ',';
    }
    if (mark && has_integers) doubtful = *mark == ',' ? '.' : ',';
    if (mark && !doubtful) doubtful = mark;
  }
  if (for_comma != 0) return for_comma > 0 ? ',' : '.';
  if (hints.has_decimal_comma) return *hints.has_decimal_comma ? ',' : '.';
  return separator == ';' ? doubtful.value_or('.') : '.';
}

// pandas calls the columns of an array 0, 1, 2 and so on, perhaps beside an index and a target.
bool counts_columns(const std::vector<std::string>& first) {
  std::size_t next = 0;
  for (const std::string& cell : first) {
    if (parse_double(cell) && cell != cat(next++)) return false;
  }
  return next >= 3;
}

// A text above a column of numbers is a name. A number there is a value, and so is a text that the
// column repeats.
bool guess_header(const Cells& rows, char decimal, const CsvHints& hints) {
  const std::vector<std::string>& first = rows.front();
  const auto is_number = [&](const std::string& cell) {
    return parse_csv_number(cell, decimal).has_value();
  };
  for (const std::string& name : hints.names) {
    if (!name.empty() && !is_number(name) && std::ranges::count(first, name) > 0) return true;
  }
  bool has_value = false;
  for (std::size_t column = 0; column < first.size(); ++column) {
    std::size_t numbers = 0;
    bool is_repeated = false;
    for (const auto& row : std::span(rows).subspan(1)) {
      if (is_number(row[column])) ++numbers;
      is_repeated = is_repeated || row[column] == first[column];
    }
    const std::string& cell = first[column];
    const bool may_be_missing = cell.empty() || cell == "?" || cell == "NA";
    if (is_number(cell) || (is_repeated && !cell.empty())) {
      has_value = true;
    } else if (!may_be_missing && 2 * numbers >= rows.size()) {
      return true;
    }
  }
  if (hints.has_header && counts_columns(first)) return true;
  return !has_value && hints.has_header;
}

// As in pandas, the second column "x" is called "x.1".
std::vector<std::string> distinct_names(const std::vector<std::string>& header) {
  std::vector<std::string> names;
  std::map<std::string, std::size_t> repeats;
  for (const std::string& cell : header) {
    const std::string given = as_utf8(cell);
    std::string name = given;
    while (!repeats.try_emplace(name, 0).second) name = cat(given, ".", ++repeats[given]);
    names.push_back(std::move(name));
  }
  return names;
}

class CsvReader final : public RowReader {
 public:
  // All members of the format are set.
  CsvReader(CsvRecords records, const CsvFormat& format)
      : records_(std::move(records)), format_(format) {}

  Status read_first_record() {
    do {
      const auto has_record = records_.read(record_);
      if (!has_record) return fail(has_record.error());
      if (!*has_record)
        return fail(Code::Corruption, "the file is empty", "check the path", records_.name());
    } while (record_.is_blank);
    const std::vector<std::string> cells = record_.cells();
    if (cells.empty() || cells.size() > kMaxColumns)
      return fail(Code::Corruption, cat("expected 1 to ", kMaxColumns, " columns"),
                  "check this line", place());
    if (has_header()) columns_ = distinct_names(cells);
    while (columns_.size() < cells.size()) columns_.push_back(cat(columns_.size()));
    is_record_unread_ = !has_header();
    return {};
  }

  const std::vector<std::string>& columns() const override { return columns_; }
  bool has_header() const override { return *format_.has_header; }
  bool has_decimal_comma() const override { return format_.decimal == ','; }

  // An empty line is a row only in a table of one column.
  Result<bool> next() override {
    do {
      if (const auto has_record = next_record(); !has_record || !*has_record) return has_record;
    } while (columns_.size() > 1 && record_.is_blank);
    const std::size_t cells = record_.size();
    if (cells == columns_.size()) return true;
    return fail(Code::Corruption,
                cat("expected ", columns_.size(), " cells, as in the first line, got ", cells),
                "give each row all its cells, quote each cell that contains the separator, and "
                "delete comment lines",
                place());
  }

  double progress() const override { return records_.progress(); }
  std::string text(std::size_t column) const override { return as_utf8(record_.cell(column)); }
  std::optional<double> number(std::size_t column) const override {
    return parse_csv_number(record_.cell(column), *format_.decimal);
  }
  std::string place() const override { return cat(records_.name(), ":", record_.line); }

 private:
  Result<bool> next_record() {
    return std::exchange(is_record_unread_, false) ? true : records_.read(record_);
  }

  CsvRecords records_;
  CsvFormat format_;
  std::vector<std::string> columns_;
  CsvRecord record_;
  bool is_record_unread_ = false;  // Without a header, the first record is the first row.
};

}  // namespace

Result<std::unique_ptr<RowReader>> read_csv(ByteStream bytes, std::string name,
                                            const CsvFormat& given, const CsvHints& hints) {
  const auto head = read_head(bytes, name);
  if (!head) return fail(head.error());
  const char separator = given.separator ? *given.separator : guess_separator(*head);
  const Cells rows = sample_of(*head, separator).rows;
  const char decimal = given.decimal.value_or(guess_decimal(rows, separator, hints));
  const CsvFormat format{given.has_header.value_or(guess_header(rows, decimal, hints)), separator,
                         decimal};
  auto reader = std::make_unique<CsvReader>(
      CsvRecords(stream_from(*head, std::move(bytes)), std::move(name), separator), format);
  if (auto ok = reader->read_first_record(); !ok) return fail(ok.error());
  return reader;
}

}  // namespace paceline::trainers
