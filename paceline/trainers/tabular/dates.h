#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <string_view>

// A date is a number of seconds since 1970, on the clock that the cell shows. A time zone is
// ignored, so that the weekday and the time of day are the local ones.
namespace paceline::trainers {

enum class DateOrder : std::uint8_t { DayFirst, MonthFirst };

// These two convert the values of the key data.date_order.
std::string_view name_of(DateOrder order);
std::optional<DateOrder> date_order_named(std::string_view name);

// Reads "2024-01-31", "31.01.2024", "1/31/24", "31 Jan 2024", "January 31, 2024" and "2024-01". A
// time such as "T14:30:05,5Z" or " 2:30 PM" may follow. `order` matters only if the day and the
// month are numbers before the year. A year of two digits is in the century from `first_year`.
std::optional<double> parse_date(std::string_view text, DateOrder order, int first_year = 1950);

// Reads the number that a spreadsheet saves for a date without a format, such as 45320. Numbers
// outside the years 1927 to 2119 are more likely markers.
std::optional<double> date_of_day_number(double number);

// A number that a model gets from a date. Two distances give the position in a cycle, as a sine
// and a cosine would. They need only exact arithmetic, so all machines compute the same bits.
enum class DatePart : std::uint8_t { Time, FromJanuary, FromApril, Weekday, FromMidnight, FromSix };

// The names in a schema, in the order of DatePart.
inline constexpr std::array<std::string_view, 6> kDateParts{
    "time", "from_january", "from_april", "weekday", "from_midnight", "from_six"};

// Returns seconds. A weekday runs from 0 for Monday to 6.
double part_of_date(double date, DatePart part);

}  // namespace paceline::trainers
