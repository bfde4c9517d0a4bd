#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/dates.h"

namespace paceline::trainers {

inline constexpr std::size_t kMaxColumns = 1U << 16U;
inline constexpr std::size_t kSchemaVersion = 4;

// The reader guesses each unset member from the file's first lines.
struct CsvFormat {
  std::optional<bool> has_header = {};
  std::optional<char> separator = {};  // A space stands for any run of spaces and tabs.
  std::optional<char> decimal = {};    // A point or a comma.
  std::optional<DateOrder> date_order = {};
  std::string encoding = "UTF-8";
  bool operator==(const CsvFormat&) const = default;
};

// Reads a table row by row, so that its memory does not grow with the file. Bad content gives
// Code::Corruption, with the file and the place in Error::where.
class RowReader {
 public:
  virtual ~RowReader() = default;

  // Distinct names in UTF-8. Without a header, the columns are called "0", "1" and so on.
  virtual const std::vector<std::string>& columns() const = 0;
  virtual bool has_header() const = 0;
  virtual CsvFormat conventions() const { return {}; }  // What a further file may fall back on.
  // Advances to the next row. Returns false at the end of the file.
  virtual Result<bool> next() = 0;
  // Share of the file that has been read, from 0 to 1.
  virtual double progress() const = 0;

  // The remaining functions describe the current row.
  virtual std::string text(std::size_t column) const = 0;  // UTF-8, without surrounding spaces.
  // Returns nothing for a text. A number may be infinite or NaN.
  virtual std::optional<double> number(std::size_t column) const = 0;
  virtual std::optional<double> date(std::size_t /*column*/) const { return std::nullopt; }
  // Each fails if the cell has two meanings. A caller checks only the columns that it uses.
  virtual Status check_number(std::size_t /*column*/) const { return {}; }
  virtual Status check_date(std::size_t /*column*/) const { return {}; }
  virtual std::string place() const = 0;  // "table.csv:12" or "table.npy[11]"
};

// What the caller knows, for a file that could be read in two ways.
struct CsvHints {
  std::vector<std::string> names = {};  // A first line with one of these texts is a header.
  bool has_header = true;               // The guess if nothing in the file decides.
  // The remaining members describe the training file, for a further file.
  CsvFormat training = {};
  bool had_decimal_comma = false;
  std::size_t version = kSchemaVersion;  // See Schema::version.
};

struct ByteStream {
  // Fills the start of the buffer, and returns the number of bytes. 0 is the end.
  std::function<Result<std::size_t>(std::span<char> buffer)> read;
  std::function<double()> progress = [] { return 0.0; };
};

// Reads text as in RFC 4180, with any line ends. Errors call the file `name`.
Result<std::unique_ptr<RowReader>> read_csv(ByteStream bytes, std::string name,
                                            const CsvFormat& format, const CsvHints& hints);

// Opens a .npy file, or any other file as CSV, which may be compressed with gzip.
Result<std::unique_ptr<RowReader>> open_rows(const std::string& path, const CsvFormat& format = {},
                                             const CsvHints& hints = {});

// Quotes a cell for a message. It cuts a long text, and replaces control characters.
std::string quoted_cell(std::string_view text);
// Returns "'a', 'b', 'c' and 7 more".
std::string quoted_names(std::span<const std::string> names, std::size_t max_named);

}  // namespace paceline::trainers
