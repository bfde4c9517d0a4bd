// Reads a CSV file whose format is unknown. Its first records show the separator, the notation
// and whether it has a title and a header.

#include <algorithm>
#include <map>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/tabular/csv_records.h"
#include "paceline/trainers/tabular/decoding.h"
#include "paceline/trainers/tabular/notation.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::trainers {
namespace {

using Cells = std::vector<std::vector<std::string>>;  // [rows, columns]

// The first bytes of a file.
struct Head {
  std::string text;
  bool is_whole = false;  // The file has no more bytes.
};

Result<Head> read_head(ByteStream& bytes) {
  constexpr std::size_t kChunkBytes = 1U << 14U;
  constexpr std::size_t kUsualBytes = 1U << 20U;
  constexpr std::size_t kMaxBytes = 1U << 25U;
  constexpr std::ptrdiff_t kMinLineEnds = 6;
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

// Returns the file as UTF-8.
Result<ByteStream> open_text(ByteStream bytes, const std::string& encoding,
                             const std::string& name) {
  const auto head = read_head(bytes);
  if (!head) return fail(head.error());
  // Other encodings may have zero bytes.
  if (auto ok = encoding == CsvFormat{}.encoding ? check_is_text(head->text, name) : Status{}; !ok)
    return fail(ok.error());
  return decode_stream(stream_from(*head, std::move(bytes)), encoding, name);
}

// Removes a byte order mark, and empties Excel's first line "sep=;". Returns that separator.
std::optional<char> take_preamble(std::string& text) {
  constexpr std::string_view kByteOrderMark = "\xEF\xBB\xBF";
  constexpr std::string_view kKey = "sep=";
  if (text.starts_with(kByteOrderMark)) text.erase(0, kByteOrderMark.size());
  if (!text.starts_with(kKey) || text.find_first_of("\r\n") != kKey.size() + 1) return std::nullopt;
  const char separator = text[kKey.size()];
  text.erase(0, kKey.size() + 1);
  return separator;
}

constexpr std::size_t kSampleRecords = 1000;
constexpr std::size_t kNotationCells = 50'000;

Cells records_of(const Head& head, char separator, std::size_t max_records) {
  CsvRecords records(stream_from(head, {}), {}, separator);
  Cells found;
  for (CsvRecord record; found.size() <= max_records && records.read(record).value_or(false);) {
    if (!record.is_blank) found.push_back(record.cells());
  }
  if (!head.is_whole && found.size() > 1) found.pop_back();  // It may be cut off.
  return found;
}

// The first rows of a file, as one separator divides them.
struct Sample {
  Cells rows = {{}};       // Only the rows with as many cells as the first one.
  bool is_regular = true;  // No row was left out.
  std::size_t titles = 0;  // Records above the header.

  std::size_t width() const { return rows.front().size(); }
};

Sample sample_below(const Cells& records, std::size_t titles) {
  Sample sample{.titles = titles};
  if (titles < records.size()) sample.rows = {records[titles]};
  for (std::size_t i = titles + 1; i < records.size(); ++i) {
    if (records[i].size() == sample.width()) {
      sample.rows.push_back(records[i]);
    } else {
      sample.is_regular = false;
    }
  }
  return sample;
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
bool guess_header(const Cells& rows, const Notation& notation, const CsvHints& hints) {
  const std::vector<std::string>& first = rows.front();
  const auto is_number = [&](const std::string& cell) { return notation.number(cell).has_value(); };
  for (const std::string& name : hints.names) {
    if (!name.empty() && !is_number(name) && std::ranges::count(first, name) > 0) return true;
  }
  bool has_value = false;
  for (std::size_t column = 0; column < first.size(); ++column) {
    std::size_t numbers = 0;
    bool is_repeated = false;
    bool has_dates = false;
    for (const auto& row : std::span(rows).subspan(1)) {
      if (is_number(row[column])) ++numbers;
      has_dates = has_dates || (hints.version > 1 && notation.date(row[column]));
      is_repeated = is_repeated || row[column] == first[column];
    }
    const std::string& cell = first[column];
    const bool may_be_missing = cell.empty() || cell == "?" || cell == "NA";
    if (is_number(cell) || (has_dates && notation.date(cell)) || (is_repeated && !cell.empty())) {
      has_value = true;
    } else if (!may_be_missing && 2 * numbers >= rows.size()) {
      return true;
    }
  }
  if (hints.has_header && counts_columns(first)) return true;
  return !has_value && hints.has_header;
}

// A line of a title has fewer cells than the table, or it fills only its first cell.
std::size_t count_titles(const Cells& records) {
  constexpr std::ptrdiff_t kMaxTitles = 20;
  if (records.empty() || records.back().size() < 2) return 0;
  const auto is_title = [&](const std::vector<std::string>& cells) {
    return cells.size() < records.back().size() ||
           std::all_of(cells.begin() + 1, cells.end(), std::mem_fn(&std::string::empty));
  };
  const auto titles = std::ranges::find_if_not(records, is_title) - records.begin();
  return titles <= kMaxTitles ? static_cast<std::size_t>(titles) : 0;
}

// A title needs a header below it. Otherwise it may be a row with empty cells.
Sample sample_of(const Head& head, char separator, const CsvFormat& given, const CsvHints& hints) {
  const Cells records = records_of(head, separator, kSampleRecords);
  const bool may_have_title = hints.version > 1 && given.has_header != false && separator != ' ';
  if (const std::size_t titles = may_have_title ? count_titles(records) : 0; titles > 0) {
    Sample sample = sample_below(records, titles);
    const Notation notation(sample.rows, separator, given, hints);
    if (sample.rows.size() > 1 &&
        guess_header(sample.rows, notation, {.names = hints.names, .has_header = false}))
      return sample;
  }
  return sample_below(records, 0);
}

// A comma may also be a decimal mark, and a space a part of a text. So these two come last.
char guess_separator(const Head& head, const CsvFormat& given, const CsvHints& hints) {
  if (const auto earlier = hints.training.separator) {
    const Sample sample = sample_of(head, *earlier, given, hints);
    if (hints.version == 1 || (sample.width() > 1 && sample.is_regular)) return *earlier;
  }
  char widest = ',';
  std::size_t max_width = 1;
  for (const char separator : {'\t', ';', '|', ','}) {
    const Sample sample = sample_of(head, separator, given, hints);
    if (sample.width() > 1 && sample.is_regular) return separator;
    if (sample.width() > max_width) widest = separator;
    max_width = std::max(max_width, sample.width());
  }
  if (max_width > 1) return widest;
  const Sample sample = sample_of(head, ' ', given, hints);
  const auto is_number = [](const std::string& cell) { return parse_double(cell).has_value(); };
  const bool has_numbers = std::ranges::any_of(sample.rows.back(), is_number);
  if (sample.width() > 1 && sample.is_regular && has_numbers) return ' ';
  return hints.training.separator.value_or(',');
}

// As in pandas, the second column "x" is called "x.1".
std::vector<std::string> distinct_names(const std::vector<std::string>& header) {
  std::vector<std::string> names;
  std::map<std::string, std::size_t> repeats;
  for (const std::string& given : header) {
    std::string name = given;
    while (!repeats.try_emplace(name, 0).second) name = cat(given, ".", ++repeats[given]);
    names.push_back(std::move(name));
  }
  return names;
}

class CsvReader final : public RowReader {
 public:
  CsvReader(CsvRecords records, bool has_header, const Notation& notation)
      : records_(std::move(records)), has_header_(has_header), notation_(notation) {}

  Status read_first_record(std::size_t titles) {
    do {
      const auto has_record = records_.read(record_);
      if (!has_record) return fail(has_record.error());
      if (!*has_record)
        return fail(Code::Corruption, "the file is empty", "check the path", records_.name());
    } while (record_.is_blank || titles-- > 0);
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
  bool has_header() const override { return has_header_; }
  CsvFormat conventions() const override { return notation_.format(); }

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
  std::string text(std::size_t column) const override { return std::string(record_.cell(column)); }
  std::optional<double> number(std::size_t column) const override {
    return notation_.number(record_.cell(column));
  }
  std::optional<double> date(std::size_t column) const override {
    return notation_.date(record_.cell(column));
  }
  Status check_number(std::size_t column) const override {
    return with_place(notation_.check_number(record_.cell(column)));
  }
  Status check_date(std::size_t column) const override {
    return with_place(notation_.check_date(record_.cell(column)));
  }
  std::string place() const override { return cat(records_.name(), ":", record_.line); }

 private:
  Status with_place(const Status& status) const {
    return status ? status : fail_at(status.error(), place());
  }

  Result<bool> next_record() {
    return std::exchange(is_record_unread_, false) ? true : records_.read(record_);
  }

  CsvRecords records_;
  bool has_header_;
  Notation notation_;
  std::vector<std::string> columns_;
  CsvRecord record_;
  bool is_record_unread_ = false;  // Without a header, the first record is the first row.
};

}  // namespace

Result<std::unique_ptr<RowReader>> read_csv(ByteStream bytes, std::string name,
                                            const CsvFormat& given, const CsvHints& hints) {
  auto text = open_text(std::move(bytes), given.encoding, name);
  if (!text) return fail(text.error());
  auto head = read_head(*text);
  if (!head) return fail(head.error());
  CsvFormat format = given;
  const std::optional<char> declared = take_preamble(head->text);
  if (!format.separator) format.separator = declared;
  if (!format.has_header) format.has_header = hints.training.has_header;
  const char separator =
      format.separator ? *format.separator : guess_separator(*head, format, hints);
  const Sample sample = sample_of(*head, separator, format, hints);
  // In a file that is sorted by date, the first day above 12 may come late.
  const std::size_t more = std::max(kSampleRecords, kNotationCells / (sample.width() + 1));
  const Notation notation(hints.version == 1 ? sample.rows : records_of(*head, separator, more),
                          separator, format, hints);
  auto reader = std::make_unique<CsvReader>(
      CsvRecords(stream_from(*head, std::move(*text)), std::move(name), separator),
      format.has_header.value_or(guess_header(sample.rows, notation, hints)), notation);
  if (auto ok = reader->read_first_record(sample.titles); !ok) return fail(ok.error());
  return reader;
}

}  // namespace paceline::trainers
