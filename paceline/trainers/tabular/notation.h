#pragma once

#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/row_reader.h"

namespace paceline::trainers {

// How one CSV file writes its numbers and dates. If neither an option nor the file shows that, a
// cell such as "1.234" or "01/02/2024" is ambiguous, and a check refuses it.
class Notation {
 public:
  // `rows` are the file's first rows.
  Notation(std::span<const std::vector<std::string>> rows, char separator, const CsvFormat& given,
           const CsvHints& hints);

  bool has_decimal_comma() const { return decimal_ == ','; }
  std::optional<double> number(std::string_view cell) const;
  std::optional<double> date(std::string_view cell) const;
  Status check_number(std::string_view cell) const;
  Status check_date(std::string_view cell) const;

 private:
  std::optional<double> number_with(std::string_view cell, char decimal) const;
  std::optional<char> find_decimal(std::span<const std::vector<std::string>> rows, char separator,
                                   const CsvHints& hints) const;

  bool is_version_1_;
  std::optional<char> decimal_;
  std::optional<DateOrder> date_order_;
};

}  // namespace paceline::trainers
