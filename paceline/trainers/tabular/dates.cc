#include "paceline/trainers/tabular/dates.h"

#include <chrono>
#include <cmath>
#include <string>

#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

constexpr double kHourSeconds = 3600;
constexpr double kDaySeconds = 24 * kHourSeconds;
constexpr double kYearSeconds = 31'556'952;  // The mean of the Gregorian calendar.
constexpr std::string_view kDigits = "0123456789";

// Removes the leading characters that are in `set`, and returns them.
std::string_view take_any(std::string_view& text, std::string_view set) {
  const std::string_view taken = text.substr(0, text.find_first_not_of(set));
  text.remove_prefix(taken.size());
  return taken;
}

bool take_prefix(std::string_view& text, std::string_view prefix) {
  if (!text.starts_with(prefix)) return false;
  text.remove_prefix(prefix.size());
  return true;
}

// A year, a month or a day.
struct DateField {
  unsigned value = 0;
  std::size_t digits = 0;  // 0 for the name of a month.
};

std::optional<DateField> take_date_field(std::string_view& text) {
  constexpr std::array<std::string_view, 12> kMonths{
      "january", "february", "march",     "april",   "may",      "june",
      "july",    "august",   "september", "october", "november", "december"};
  if (const std::string_view digits = take_any(text, kDigits); !digits.empty()) {
    if (digits.size() > 4 || digits.size() == 3) return std::nullopt;
    return DateField{static_cast<unsigned>(parse_uint(digits).value_or(0)), digits.size()};
  }
  const std::string_view word = take_any(text, "abcdefghijklmnopqrstuvwxyz");
  for (unsigned month = 0; word.size() >= 3 && month < kMonths.size(); ++month) {
    if (kMonths.at(month).starts_with(word)) return DateField{month + 1};
  }
  return std::nullopt;
}

struct DateFields {
  DateField year;
  DateField month;
  DateField day;
};

std::optional<double> seconds_of_date(DateFields fields, int first_year) {
  const auto [year, month, day] = fields;
  if (year.digits < 2 || month.digits > 2 || day.digits == 0 || day.digits > 2) return std::nullopt;
  auto number = static_cast<int>(year.value);
  if (year.digits == 2) number += 1900 + number < first_year ? 2000 : 1900;
  const auto date =
      std::chrono::year(number) / std::chrono::month(month.value) / std::chrono::day(day.value);
  if (!date.ok()) return std::nullopt;
  return static_cast<double>(std::chrono::sys_days(date).time_since_epoch().count()) * kDaySeconds;
}

std::optional<DateFields> take_date(std::string_view& text, DateOrder order) {
  constexpr std::string_view kMarks = "-/., ";
  constexpr DateField kFirstDay{1, 1};
  const auto first = take_date_field(text);
  const std::string_view mark = take_any(text, kMarks);
  const auto second = take_date_field(text);
  if (!first || !second || mark.empty()) return std::nullopt;
  if (text.empty()) {
    if (first->digits == 0 && second->digits == 4) return DateFields{*second, *first, kFirstDay};
    if (first->digits != 4 || mark != "-" || second->digits != 2) return std::nullopt;
    return DateFields{*first, *second, kFirstDay};
  }
  const std::string_view second_mark = take_any(text, kMarks);
  const auto third = take_date_field(text);
  if (!third) return std::nullopt;
  if (first->digits == 0) return DateFields{*third, *first, *second};
  if (second->digits > 0 && (mark != second_mark || mark.find_first_of("-/.") != 0))
    return std::nullopt;
  if (first->digits == 4) return DateFields{*first, *second, *third};
  if (second->digits == 0) return DateFields{*third, *second, *first};
  // "1.2.10" is a version.
  if (third->digits == 2 && mark != "/" && first->digits + second->digits < 4) return std::nullopt;
  return order == DateOrder::DayFirst ? DateFields{*third, *second, *first}
                                      : DateFields{*third, *first, *second};
}

std::optional<double> parse_time_of_day(std::string_view text) {
  auto hour = parse_uint(take_any(text, kDigits));
  if (!hour || *hour > 24 || !take_prefix(text, ":")) return std::nullopt;
  const auto minute = parse_uint(take_any(text, kDigits));
  if (!minute || *minute > 59) return std::nullopt;
  const auto second = take_prefix(text, ":") ? parse_double(take_any(text, "0123456789.")) : 0.0;
  if (!second || *second >= 61) return std::nullopt;
  take_any(text, " \u00A0\u202F");
  if (take_prefix(text, "am")) hour = *hour % 12;
  if (take_prefix(text, "pm")) hour = *hour % 12 + 12;
  take_any(text, " ");
  for (const std::string_view zone : {"z", "utc", "gmt"}) take_prefix(text, zone);
  if (take_prefix(text, "+") || take_prefix(text, "-")) take_any(text, "0123456789:");
  if (!text.empty()) return std::nullopt;
  return static_cast<double>((*hour * 60 + *minute) * 60) + *second;
}

}  // namespace

std::string_view name_of(DateOrder order) { return order == DateOrder::DayFirst ? "dmy" : "mdy"; }

std::optional<DateOrder> date_order_named(std::string_view name) {
  for (const DateOrder order : {DateOrder::DayFirst, DateOrder::MonthFirst}) {
    if (name == name_of(order)) return order;
  }
  return std::nullopt;
}

std::optional<double> parse_date(std::string_view text, DateOrder order, int first_year) {
  constexpr std::size_t kMinBytes = 6;
  constexpr std::size_t kMaxBytes = 48;
  if (text.size() < kMinBytes || text.size() > kMaxBytes) return std::nullopt;
  std::string lower(text);
  for (char& c : lower) c = c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c;
  if (const std::size_t at = lower.find(',', lower.find(':')); at != lower.npos) lower[at] = '.';
  std::string_view rest = lower;
  const auto fields = take_date(rest, order);
  const auto day = fields ? seconds_of_date(*fields, first_year) : std::nullopt;
  if (!day || rest.empty()) return day;
  const auto time = take_any(rest, "t, ").empty() ? std::nullopt : parse_time_of_day(rest);
  return time ? std::optional(*day + *time) : std::nullopt;
}

std::optional<double> date_of_day_number(double number) {
  constexpr double kFirst = 10'000;
  constexpr double kLast = 80'000;
  constexpr double kDayOf1970 = 25'569;
  if (number < kFirst || number > kLast) return std::nullopt;
  return std::round((number - kDayOf1970) * kDaySeconds);
}

double part_of_date(double date, DatePart part) {
  constexpr double kFirstMonday = 4;  // Days after January 1, 1970.
  const auto distance = [&](double start, double period) {
    return std::abs(std::remainder(date - start, period));
  };
  switch (part) {
    case DatePart::Time:
      return date;
    case DatePart::FromJanuary:
      return distance(0, kYearSeconds);
    case DatePart::FromApril:
      return distance(kYearSeconds / 4, kYearSeconds);
    case DatePart::Weekday:
      return std::fmod(std::fmod(std::floor(date / kDaySeconds) - kFirstMonday, 7) + 7, 7);
    case DatePart::FromMidnight:
      return distance(0, kDaySeconds);
    case DatePart::FromSix:
      return distance(6 * kHourSeconds, kDaySeconds);
  }
  return date;
}

}  // namespace paceline::trainers
