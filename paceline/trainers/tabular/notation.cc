#include "paceline/trainers/tabular/notation.h"

#include <cmath>

#include "paceline/base/text.h"
#include "paceline/trainers/tabular/csv_records.h"

namespace paceline::trainers {
namespace {

// "24-03-15" may be in 2024 or in 2015.
bool may_begin_with_year(std::string_view cell) {
  const bool has_short_fields = cell.find('-') == 2 && cell.find('-', 3) == 5;
  return has_short_fields && parse_date(cat("20", cell), DateOrder::DayFirst);
}

// Returns the order that some dates need, unless others need the opposite.
std::optional<DateOrder> find_date_order(std::span<const std::vector<std::string>> rows) {
  bool needs_day_first = false;
  bool needs_month_first = false;
  for (const auto& row : rows) {
    for (const std::string& cell : row) {
      if (may_begin_with_year(cell)) continue;
      const bool fits_day_first = parse_date(cell, DateOrder::DayFirst).has_value();
      const bool fits_month_first = parse_date(cell, DateOrder::MonthFirst).has_value();
      needs_day_first = needs_day_first || (fits_day_first && !fits_month_first);
      needs_month_first = needs_month_first || (fits_month_first && !fits_day_first);
    }
  }
  if (needs_day_first == needs_month_first) return std::nullopt;
  return needs_day_first ? DateOrder::DayFirst : DateOrder::MonthFirst;
}

bool readings_differ(std::optional<double> one, std::optional<double> other) {
  return one && other && !std::isnan(*one) && *one != *other;
}

}  // namespace

Notation::Notation(std::span<const std::vector<std::string>> rows, char separator,
                   const CsvFormat& given, const CsvHints& hints)
    : version_(hints.version), format_(given) {
  if (!format_.decimal) format_.decimal = find_decimal(rows, separator, hints);
  if (!format_.date_order) format_.date_order = find_date_order(rows);
  if (!format_.date_order) format_.date_order = hints.training.date_order;
  // A comma or a space may be a part of a further file's cells.
  if (separator != ',' && separator != ' ') format_.separator = separator;
}

// "1,5" and "1,234.5" show the decimal mark, but "1,234" could mean two things.
std::optional<char> Notation::find_decimal(std::span<const std::vector<std::string>> rows,
                                           char separator, const CsvHints& hints) const {
  if (version_ == 1 && hints.training.decimal) return hints.training.decimal;
  std::ptrdiff_t for_comma = 0;  // The cells that need a comma, minus those that need a point.
  bool has_commas = false;
  for (const auto& row : rows) {
    for (const std::string& cell : row) {
      const bool fits_comma = number_with(cell, ',').has_value();
      for_comma += (fits_comma ? 1 : 0) - (number_with(cell, '.') ? 1 : 0);
      has_commas = has_commas || (fits_comma && cell.find(',') != std::string::npos);
    }
  }
  if (for_comma != 0) return for_comma > 0 ? ',' : '.';
  if (version_ == 1) return hints.had_decimal_comma ? ',' : '.';
  // A spreadsheet with a decimal comma separates its cells by something else.
  const bool implies_point = separator == ',' || separator == ' ';
  if (implies_point && !(has_commas && hints.had_decimal_comma)) return '.';
  const bool has_new_semicolons =
      version_ > 2 && separator == ';' && hints.training.separator != ';';
  return has_new_semicolons && !hints.had_decimal_comma ? std::nullopt : hints.training.decimal;
}

std::optional<double> Notation::number_with(std::string_view cell, char decimal) const {
  const auto number = parse_csv_number(cell, decimal);
  return number || version_ == 1 ? number : parse_typeset_number(cell, decimal);
}

std::optional<double> Notation::number(std::string_view cell) const {
  const auto number = number_with(cell, format_.decimal.value_or('.'));
  return number || format_.decimal ? number : number_with(cell, ',');
}

std::optional<double> Notation::date(std::string_view cell, int first_year) const {
  if (version_ < 3) first_year = 1969;
  if (version_ < 3 && cell.find_first_of(",\u00A0\u202F", cell.find(':')) != cell.npos) return {};
  const auto date = parse_date(cell, format_.date_order.value_or(DateOrder::DayFirst), first_year);
  return date || format_.date_order ? date : parse_date(cell, DateOrder::MonthFirst, first_year);
}

Status Notation::check_number(std::string_view cell) const {
  if (format_.decimal || !readings_differ(number_with(cell, '.'), number_with(cell, ',')))
    return {};
  return fail(Code::Corruption,
              cat("the mark in ", quoted_cell(cell), " may separate decimals or thousands"),
              "name the decimal mark with --set data.decimal=. or --set data.decimal=,");
}

Status Notation::check_date(std::string_view cell) const {
  if (!format_.date_order && may_begin_with_year(cell)) {
    return fail(
        Code::Corruption, cat("the date ", quoted_cell(cell), " may begin with its year"),
        "write years with four digits, or name the order with --set data.date_order=dmy or mdy");
  }
  // Spreadsheets begin the century of such years in 1930 or in 1950.
  if (readings_differ(date(cell, 1930), date(cell, 1950))) {
    return fail(Code::Corruption, cat("the century of the date ", quoted_cell(cell), " is unclear"),
                "write years with four digits");
  }
  if (format_.date_order || !readings_differ(parse_date(cell, DateOrder::DayFirst),
                                             parse_date(cell, DateOrder::MonthFirst)))
    return {};
  return fail(Code::Corruption,
              cat("the date ", quoted_cell(cell), " may begin with its day or with its month"),
              "add --set data.date_order=dmy or --set data.date_order=mdy");
}

}  // namespace paceline::trainers
