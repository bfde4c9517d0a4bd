#include "paceline/trainers/tabular/encoder.h"

#include <algorithm>
#include <cmath>
#include <map>

#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

// A file without names has the columns of the training file, perhaps without the target, or only
// the features.
Result<std::vector<std::size_t>> find_by_position(const Schema& schema, std::size_t width,
                                                  const std::string& path) {
  const bool has_target_column = schema.target.index < schema.columns;
  std::map<std::size_t, std::size_t> rank_of;  // The features of a date share their column.
  for (const Column& feature : schema.features) rank_of.try_emplace(feature.index, rank_of.size());
  std::vector<std::size_t> positions;
  for (const Column& feature : schema.features) {
    if (width == schema.columns) {
      positions.push_back(feature.index);
    } else if (has_target_column && width + 1 == schema.columns) {
      positions.push_back(feature.index - (feature.index > schema.target.index ? 1 : 0));
    } else if (width == rank_of.size()) {
      positions.push_back(rank_of[feature.index]);
    }
  }
  if (!positions.empty() && std::ranges::max(positions) < width) return positions;
  return fail(
      Code::Corruption,
      cat("expected the ", counted(schema.columns, "column"), " of the training file, got ", width),
      schema.has_header ? "add a header, or give the columns in their old order"
                        : "give the same columns in the same order; the target is optional",
      path);
}

std::vector<std::string> names_of(std::span<const Column> columns) {
  std::vector<std::string> names;
  for (const Column& column : columns) names.push_back(column.name);
  return names;
}

// A new year or a rare age resembles its neighbour. Without any category it would lose a part of
// its effect. A tie goes to the lower integer.
std::size_t nearest_integer(std::span<const double> integers, double number) {
  auto found = std::ranges::lower_bound(integers, number);
  if (found == integers.end() ||
      (found != integers.begin() && number - *(found - 1) <= *found - number))
    --found;
  return static_cast<std::size_t>(found - integers.begin());
}

}  // namespace

CsvHints csv_hints(const Schema& schema) {
  constexpr std::size_t kMaxNames = 100;
  const auto some = std::span(schema.features).first(std::min(schema.features.size(), kMaxNames));
  std::vector<std::string> names = names_of(some);
  if (schema.has_header && schema.target.index < schema.columns)
    names.push_back(schema.target.name);
  return {.names = std::move(names),
          .has_header = schema.has_header,
          .training = schema.format,
          .had_decimal_comma = schema.has_decimal_comma,
          .version = schema.version};
}

Result<std::vector<std::size_t>> find_columns(const RowReader& rows,
                                              std::span<const std::string> names,
                                              const std::string& path) {
  constexpr std::size_t kMaxNamed = 50;
  const std::vector<std::string>& columns = rows.columns();
  std::unordered_map<std::string_view, std::size_t> position_of{{"-1", columns.size() - 1}};
  for (std::size_t i = 0; i < columns.size(); ++i) position_of[columns[i]] = i;
  std::vector<std::size_t> positions;
  std::vector<std::string> absent;
  for (const std::string& name : names) {
    const auto found = position_of.find(name);
    found == position_of.end() ? absent.push_back(name) : positions.push_back(found->second);
  }
  if (absent.empty()) return positions;
  absent.erase(std::unique(absent.begin(), absent.end()), absent.end());

  std::string fix = cat("the file's header has ", quoted_names(columns, 12));
  if (!rows.has_header()) {
    fix = cat("the file has no header, so its columns are called 0 to ", columns.size() - 1,
              ", and -1 is the last one. If it has one, add --set data.header=true");
  } else if (absent.size() == 1 && absent[0].size() < 100 && !parse_double(absent[0])) {
    if (const std::string meant = nearest(absent[0], columns); !meant.empty())
      fix = cat("did you mean ", quoted_cell(meant), "?");
  }
  return fail(Code::NotFound,
              cat(absent.size() == 1 ? "there is no column " : "there are no columns ",
                  quoted_names(absent, kMaxNamed)),
              fix, path);
}

Result<RowEncoder> RowEncoder::bind(const Schema& schema, const RowReader& rows,
                                    const std::string& path) {
  const auto positions = schema.has_header && rows.has_header()
                             ? find_columns(rows, names_of(schema.features), path)
                             : find_by_position(schema, rows.columns().size(), path);
  if (!positions) return fail(positions.error());
  RowEncoder encoder(schema);
  for (const Column& column : schema.features) {
    Feature feature{.column = &column, .position = (*positions)[encoder.features_.size()]};
    for (std::size_t i = 0; i < column.categories.size(); ++i)
      feature.codes.emplace(column.categories[i], static_cast<float>(i));
    encoder.features_.push_back(std::move(feature));
  }
  return encoder;
}

Cell RowEncoder::read_cell(const RowReader& rows, const Feature& feature) const {
  const Cell cell = cells_.read(rows, feature.position);
  const std::optional<DatePart> part = feature.column->date_part;
  if (!part || cell.kind == Cell::Kind::Missing) return cell;
  const std::optional<double> date = cell.kind == Cell::Kind::Number
                                         ? date_of_day_number(cell.number)
                                         : rows.date(feature.position);
  return date ? Cell{Cell::Kind::Number, part_of_date(*date, *part)} : Cell{Cell::Kind::Text};
}

float RowEncoder::code_of(const RowReader& rows, Feature& feature) const {
  const Column& column = *feature.column;
  const Cell cell = read_cell(rows, feature);
  if (!column.integers.empty()) {
    if (cell.kind != Cell::Kind::Number) return NAN;  // The column's number reports this cell.
    const std::size_t index = nearest_integer(column.integers, cell.number);
    if (column.integers[index] != cell.number) feature.unknown.add(rows, feature.position);
    return static_cast<float>(index);
  }
  if (cell.kind == Cell::Kind::Missing) ++feature.missing;
  if (column.is_categorical()) {
    const auto found = feature.codes.find(column.date_part && cell.kind == Cell::Kind::Number
                                              ? weekday_category(cell.number)
                                              : category_of(rows, feature.position, cell));
    if (found != feature.codes.end()) return found->second;
  } else if (cell.kind == Cell::Kind::Number) {
    if (cell.number < column.low || cell.number > column.high)
      feature.clipped.add(rows, feature.position);
    return column.standardized(cell.number);
  }
  if (cell.kind != Cell::Kind::Missing) feature.unknown.add(rows, feature.position);
  return NAN;
}

bool RowEncoder::uses(std::size_t position) const {
  return std::ranges::count(features_, position, &Feature::position) > 0;
}

Status RowEncoder::encode(const RowReader& rows, std::span<float> codes) {
  for (std::size_t i = 0; i < features_.size(); ++i) {
    Feature& feature = features_[i];
    Status is_clear = feature.column->date_part ? rows.check_date(feature.position)
                                                : rows.check_number(feature.position);
    if (!is_clear) return is_clear;
    codes[i] = code_of(rows, feature);
  }
  return {};
}

std::vector<ColumnNote> RowEncoder::notes() const {
  std::vector<ColumnNote> notes;
  for (const auto& [column, position, codes, unknown, clipped, missing] : features_) {
    if (column->date_part > DatePart::Time) continue;  // One note describes all parts.
    const bool has_bad_cells = unknown.count > 0 && !column->is_categorical();
    std::vector<std::string> parts;
    if (missing > 0)
      parts.push_back(cat(missing, column->is_categorical() ? " missing" : " missing and imputed"));
    if (has_bad_cells) {
      parts.push_back(
          cat(counted(unknown.count, column->date_part ? "invalid date" : "non-numeric cell"),
              " imputed, such as ", unknown.example));
    } else if (unknown.count > 0) {
      parts.push_back(cat(counted(unknown.count, "rare or unseen value"),
                          column->integers.empty() ? "" : " in the nearest category"));
    }
    if (clipped.count > 0)
      parts.push_back(
          cat(counted(clipped.count, "outlier"), " clipped, such as ", clipped.example));
    if (!parts.empty()) notes.push_back({column->name, join(parts, "; "), has_bad_cells});
  }
  return notes;
}

TargetEncoder::TargetEncoder(const Schema& schema, Outliers outliers)
    : schema_(schema), outlier_rows_(outliers), cells_(schema.missing) {
  for (std::size_t i = 0; i < schema.labels.size(); ++i) {
    classes_.emplace(schema.labels[i], static_cast<float>(i));
    has_only_numbers_ = has_only_numbers_ && parse_double(schema.labels[i]);
  }
}

Result<std::optional<float>> TargetEncoder::encode(const RowReader& rows, std::size_t position) {
  if (auto ok = rows.check_number(position); !ok) return fail(ok.error());
  Cell cell = cells_.read(rows, position);
  if (cell.kind == Cell::Kind::Missing && classes_.contains(rows.text(position)))
    cell.kind = Cell::Kind::Text;
  if (cell.kind == Cell::Kind::Missing) {
    missing_.add(rows, position);
    return std::nullopt;
  }
  if (!schema_.is_regression()) {
    const auto found = classes_.find(category_of(rows, position, cell));
    if (found != classes_.end()) return found->second;
  }
  if (cell.kind == Cell::Kind::Text && has_only_numbers_) {
    texts_.add(rows, position);
    return std::nullopt;
  }
  if (!schema_.is_regression()) return unknown_class(rows.text(position), schema_, rows.place());
  const Column& target = schema_.target;
  if (cell.number < target.low || cell.number > target.high) {
    outliers_.add(rows, position);
    if (outlier_rows_ == Outliers::LeaveOut) return std::nullopt;
  }
  return Column{.mean = target.mean, .scale = target.scale}.standardized(cell.number);
}

std::vector<ColumnNote> TargetEncoder::notes() const {
  std::vector<ColumnNote> notes;
  const auto add = [&](const CellCount& cells, std::string_view fate, std::string_view advice) {
    if (cells.count == 0) return;
    notes.push_back({schema_.target.name,
                     cat(counted(cells.count, "row"), fate, ", such as ", cells.example, advice),
                     true});
  };
  add(missing_, " left out without a label",
      missing_.example.starts_with("''") ? "" : " (data.missing lists such markers)");
  add(texts_, " left out with a non-numeric label", "");
  if (outlier_rows_ == Outliers::Keep) {
    add(outliers_, " kept with an extreme target", "");
  } else {
    add(outliers_, " left out with an extreme target",
        " (--set data.clip_outliers=false keeps them)");
  }
  return notes;
}

void expand(std::span<const Column> features, const float* codes, float* inputs) {
  for (const Column& column : features) {
    const float code = *codes++;
    if (column.is_categorical()) {
      const std::size_t count = column.inputs();
      std::fill_n(inputs, count, 0.0F);
      if (code >= 0 && code < static_cast<float>(count)) inputs[static_cast<std::size_t>(code)] = 1;
      inputs += count;
      continue;
    }
    const bool is_missing = std::isnan(code);
    *inputs++ = is_missing ? 0 : code;
    if (column.marks_missing) *inputs++ = is_missing ? 1 : 0;
  }
}

}  // namespace paceline::trainers
