#pragma once

#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::trainers {

// How one CSV file writes its numbers and dates. If no option, no cell and no training file shows
// that, a cell such as "1.234" or "01/02/2024" is ambiguous, and a check refuses it.
class Notation {
 public:
  // `rows` are the file's first rows.
  Notation(std::span<const std::vector<std::string>> rows, char separator, const CsvFormat& given,
           const CsvHints& hints);

  const CsvFormat& format() const { return format_; }
  std::optional<double> number(std::string_view cell) const;
  std::optional<double> date(std::string_view cell, int first_year = 1950) const;
  Status check_number(std::string_view cell) const;
  Status check_date(std::string_view cell) const;

 private:
  std::optional<double> number_with(std::string_view cell, char decimal) const;
  std::optional<char> find_decimal(std::span<const std::vector<std::string>> rows, char separator,
                                   const CsvHints& hints) const;

  std::size_t version_;
  CsvFormat format_;
};

}  // namespace paceline::trainers
