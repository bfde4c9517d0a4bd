#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

// These functions draw charts as inline SVG, without a script. The series have the CSS classes s0
// to s5, so the page chooses their colours for light and dark.
namespace paceline::report {

inline constexpr std::size_t kChartColours = 6;

struct Series {
  std::string name;
  // They must be finite, and x must rise in a line chart.
  std::vector<std::pair<double, double>> points;
};

struct ChartText {
  std::string title;
  std::string x;
  std::string y;
  bool y_percent = false;  // This shows y, a share, in per cent.
};

// Draws lines. Each point shows its values under the pointer. `level` adds a dashed horizontal
// line.
std::string line_chart(const ChartText& text, std::span<const Series> series,
                       std::optional<double> level = std::nullopt);

// In a bar chart, group i has a bar for each series that has a value there.
struct Bars {
  std::string name;
  std::vector<std::optional<double>> values;  // Each group has a value of at least 0, or none.
};
std::string bar_chart(const ChartText& text, std::span<const std::string> groups,
                      std::span<const Bars> series);

// Returns about `count` round numbers from low to high.
std::vector<double> ticks(double low, double high, int count);

// Returns the charts' CSS. A printed page always uses the light colours.
std::string_view chart_style();
// Escapes text for HTML content and attributes.
std::string escape_html(std::string_view text);

}  // namespace paceline::report
