#include "paceline/trainers/tabular/profile.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::trainers {
namespace {

constexpr std::size_t kMaxSample = 1U << 14U;

std::size_t sample_size(const ProfileOptions& options) {
  return std::clamp<std::size_t>((1U << 22U) / options.columns, 64, kMaxSample);
}

std::size_t counted_values(const ProfileOptions& options) {
  return std::max(4 * options.max_categories,
                  std::min<std::size_t>(200'000 / options.columns, 8192));
}

double quantile(std::vector<double> values, double share) {
  const auto rank = static_cast<std::ptrdiff_t>(share * static_cast<double>(values.size() - 1));
  std::ranges::nth_element(values, values.begin() + rank);
  return values[static_cast<std::size_t>(rank)];
}

// Returns whether the texts among a column's numbers are few enough to be mistakes.
bool are_mistakes(std::uint64_t texts, std::uint64_t numbers) {
  return texts < numbers && texts <= std::max<std::uint64_t>(2, numbers / 10);
}

}  // namespace

// ---- numbers ----

void NumberProfile::add(double number) {
  if (count_ > 0 && number != last_) ++(number > last_ ? rises_ : falls_);
  last_ = number;
  has_only_integers_ = has_only_integers_ && number == std::trunc(number);
  min_ = count_ == 0 ? number : std::min(min_, number);
  max_ = count_ == 0 ? number : std::max(max_, number);
  ++count_;
  if (sample_.size() < max_sample_) {
    sample_.push_back(number);
  } else if (const std::uint64_t slot = rng_.below(count_); slot < max_sample_) {
    sample_[slot] = number;
  }
}

double NumberProfile::disorder() const {
  return std::min(rises_, falls_) / std::max(rises_ + falls_, 1.0);
}

// A long tail has no wide gap, and may explain the target. So only a value beyond a gap is an
// outlier: its distance from the median is more than `kReach` times that of the next usual value.
void NumberProfile::measure(Column& column, bool clips) const {
  constexpr double kUsualShare = 0.95;
  constexpr double kReach = 5;
  // A rare value of a sparse column must not become a huge input.
  constexpr double kMaxRangeInScales = 20;
  // Values that equal the median do not count, so a sparse column keeps its other values.
  const double median = quantile(sample_, 0.5);
  std::vector<double> distances;
  for (const double number : sample_) {
    if (number != median) distances.push_back(std::abs(number - median));
  }
  if (clips && !distances.empty()) {
    const std::set<double> distinct(distances.begin(), distances.end());
    // Repeats do not count, so a marker such as -9999 is an outlier however often it occurs.
    double reach = kReach * std::min(quantile(distances, kUsualShare),
                                     quantile({distinct.begin(), distinct.end()}, kUsualShare));
    for (const double distance : distinct) {
      if (distance <= reach) reach = std::max(reach, kReach * distance);
    }
    column.low = std::min(median, std::max(column.low, median - reach));
    column.high = std::max(median, std::min(column.high, median + reach));
  }

  // Outliers stay out of the statistics. The median is never one.
  std::vector<double> usual = sample_;
  std::erase_if(usual, [&](double x) { return x < column.low || x > column.high; });
  const auto size = static_cast<double>(usual.size());
  double sum = 0;
  for (const double number : usual) sum += number - median;
  column.mean = median + sum / size;
  double squares = 0;
  for (const double number : usual) squares += (number - column.mean) * (number - column.mean);
  const auto [min, max] = std::ranges::minmax(usual);
  const double range = distances.empty() || !clips ? max_ - min_ : max - min;
  column.scale = std::max(std::sqrt(squares / size), range / kMaxRangeInScales);
  if (column.scale < 1e-100) column.scale = 1;
}

// ---- dates ----

void DateProfile::add(double date) {
  for (std::size_t i = 0; i < parts_.size(); ++i)
    parts_[i].add(part_of_date(date, static_cast<DatePart>(i)));
  weekdays_.insert(weekday_category(part_of_date(date, DatePart::Weekday)));
}

std::vector<Column> DateProfile::features(const Column& column, bool clips) const {
  std::vector<Column> features;
  for (std::size_t i = 0; i < parts_.size(); ++i) {
    const bool is_time = static_cast<DatePart>(i) == DatePart::Time;
    if (parts_[i].is_constant() && !(is_time && column.marks_missing)) continue;
    Column& feature = features.emplace_back(column);
    feature.date_part = static_cast<DatePart>(i);
    feature.marks_missing = is_time && column.marks_missing;
    if (feature.date_part == DatePart::Weekday) {
      feature.categories.assign(weekdays_.begin(), weekdays_.end());
    } else {
      parts_[i].measure(feature, is_time && clips);
    }
  }
  return features;
}

// ---- texts ----

void ValueCounts::add(std::string value, std::uint64_t count) {
  counts_[std::move(value)] += count;
  if (counts_.size() <= max_values_) return;
  std::vector<double> all;
  for (const auto& entry : counts_) all.push_back(static_cast<double>(entry.second));
  const double median = quantile(std::move(all), 0.5);
  std::erase_if(counts_, [&](auto& entry) { return static_cast<double>(entry.second) <= median; });
  is_complete_ = false;
}

// ---- features ----

FeatureProfile::FeatureProfile(Column column, ColumnType type, const ProfileOptions& options)
    : column_(std::move(column)),
      type_(type),
      options_(options),
      numbers_(sample_size(options)),
      dates_(sample_size(options)),
      values_(counted_values(options)) {}

void FeatureProfile::add(const RowReader& rows, const CellReader& cells) {
  const Cell cell = cells.read(rows, column_.index);
  if (cell.kind == Cell::Kind::Missing) {
    ++missing_;
  } else if (cell.kind == Cell::Kind::Text || type_ == ColumnType::Categorical) {
    texts_.add(rows, column_.index);
    values_.add(category_of(rows, column_.index, cell));
    if (const auto date = rows.date(column_.index)) dates_.add(*date);
  } else {
    numbers_.add(cell.number);
    if (few_numbers_.is_complete()) few_numbers_.add(category_of(rows, column_.index, cell));
  }
}

FeatureProfile::Decision FeatureProfile::decide() const {
  constexpr std::size_t kMaxPlaceholders = 3;  // Texts such as "unknown" and "-".
  const std::uint64_t numbers = numbers_.count();
  if (numbers + texts_.count == 0) return left_out("empty");
  if (type_ != ColumnType::Categorical && 2 * times().count() > numbers + texts_.count)
    return as_dates();
  if (type_ == ColumnType::Numeric)
    return numbers > 0 ? as_numeric()
                       : left_out(cat("no number, only texts such as ", texts_.example));
  if (type_ == ColumnType::Categorical) return as_categorical();

  const bool has_many_numbers = !few_numbers_.is_complete();
  const bool has_placeholders =
      has_many_numbers && values_.is_complete() && values_.counts().size() <= kMaxPlaceholders;
  if (texts_.count == 0 || are_mistakes(texts_.count, numbers) || has_placeholders)
    return as_numeric();
  if (has_many_numbers && numbers > texts_.count) {
    return left_out(cat("numbers mixed with texts such as ", texts_.example,
                        " (--numeric or --categorical keeps it)"));
  }
  return as_categorical();
}

FeatureProfile::Decision FeatureProfile::as_numeric() const {
  Column column = column_;
  column.marks_missing = missing_ + texts_.count > 0;
  if (type_ == ColumnType::Auto && numbers_.is_constant() && !column.marks_missing)
    return left_out("constant");
  numbers_.measure(column, options_.clips_outliers);
  return {{column}, {column.name, "number"}};
}

FeatureProfile::Decision FeatureProfile::as_dates() const {
  Column column = column_;
  column.marks_missing = missing_ + numbers_.count() + texts_.count > times().count();
  auto features = dates_.features(column, options_.clips_outliers);
  if (features.empty()) return left_out("constant");
  return {std::move(features), {column.name, "date"}};
}

// A value that occurs once or twice lets the model memorize rows, and nothing else.
FeatureProfile::Decision FeatureProfile::as_categorical() const {
  const std::uint64_t cells = numbers_.count() + texts_.count;
  const std::uint64_t min_count = type_ == ColumnType::Categorical ? 1 : cells < 100 ? 2 : 3;
  ValueCounts values = values_;
  if (few_numbers_.is_complete()) {
    for (const auto& [number, count] : few_numbers_.counts()) values.add(number, count);
  }
  std::vector<std::pair<std::uint64_t, std::string>> frequent;
  for (const auto& [value, count] : values.counts()) {
    if (count >= min_count) frequent.emplace_back(count, value);
  }
  std::ranges::sort(frequent, std::greater{});
  const bool has_too_many = frequent.size() > options_.max_categories;
  frequent.resize(std::min(frequent.size(), options_.max_categories));

  Column column = column_;
  for (const auto& [count, value] : frequent) column.categories.push_back(value);
  if (frequent.empty()) {
    return left_out(
        cat("texts that rarely repeat, such as ", texts_.example, " (--categorical keeps it)"));
  }
  if (type_ == ColumnType::Auto && frequent.front().first == cells + missing_)
    return left_out("constant");
  const std::size_t count = column.categories.size();
  if (missing_ >= min_count) column.categories.emplace_back();
  std::ranges::sort(column.categories);
  const std::string text = cat(count, count == 1 ? " category" : " categories",
                               has_too_many ? ", the limit of data.max_categories" : "");
  if (numbers_.count() == 0) return {{column}, {column.name, text, has_too_many}};
  return {{column},
          {column.name,
           cat(text, ", because its numbers are mixed with texts such as ", texts_.example,
               " (--numeric imputes those)"),
           true}};
}

FeatureProfile::Decision FeatureProfile::left_out(std::string reason) const {
  return {{}, {column_.name, cat("left out: ", reason), true}};
}

// ---- the target ----

TargetProfile::TargetProfile(Column column, ColumnType type)
    : column_(std::move(column)), type_(type), numbers_(kMaxSample), labels_(kMaxClasses) {}

void TargetProfile::add(const RowReader& rows, std::size_t position, const Cell& cell,
                        bool is_training) {
  if (cell.kind == Cell::Kind::Missing) return;
  if (labels_.is_complete()) labels_.add(category_of(rows, position, cell));
  if (!is_training) return;
  cell.kind == Cell::Kind::Number ? numbers_.add(cell.number) : texts_.add(rows, position);
}

// A numeric target may have a few texts. Their rows count as rows without a label. But among a few
// integers, a text that repeats is a class, as in 0, 1, 2 and "3+".
bool TargetProfile::is_numeric() const {
  constexpr std::uint64_t kMinRepeats = 3;
  const auto is_text_class = [](const auto& entry) {
    return entry.second >= kMinRepeats && !parse_double(entry.first);
  };
  if (has_class_numbers() && std::ranges::any_of(labels_.counts(), is_text_class)) return false;
  return are_mistakes(texts_.count, numbers_.count());
}

// Classes are few, or they are numbered without a gap and of similar sizes. Counts and ages have
// rare values.
bool TargetProfile::has_class_numbers() const {
  constexpr std::size_t kFewClasses = 20;
  constexpr double kMaxImbalance = 5;
  constexpr std::uint64_t kMinClassSize = 5;
  if (!labels_.is_complete()) return false;
  std::vector<double> numbers;
  std::vector<double> sizes;
  for (const auto& [label, count] : labels_.counts()) {
    const auto number = parse_double(label);
    if (!number || !std::isfinite(*number)) continue;
    if (*number != std::trunc(*number)) return false;
    numbers.push_back(*number);
    sizes.push_back(static_cast<double>(count));
  }
  if (numbers.empty()) return false;
  const bool do_repeat = numbers.size() <= 3 || 2 * numbers.size() <= numbers_.count();
  if (numbers.size() <= kFewClasses) return do_repeat;
  const auto [first, last] = std::ranges::minmax(numbers);
  const auto [smallest, largest] = std::ranges::minmax(sizes);
  const bool has_no_gap = last - first + 1 == static_cast<double>(numbers.size());
  return (first == 0 || first == 1) && has_no_gap && smallest >= kMinClassSize &&
         largest <= kMaxImbalance * smallest;
}

Result<ColumnNote> TargetProfile::decide(Schema& schema) const {
  const std::string name = quoted_cell(column_.name);
  const auto unusable = [&](std::string what, std::string fix = "check --target") {
    return fail(Code::Corruption, cat("the target ", name, " ", what), std::move(fix));
  };
  if (numbers_.count() + texts_.count == 0) return unusable("has no value in a training row");
  const bool is_guess = type_ == ColumnType::Auto && is_numeric();
  schema.target = column_;

  if (type_ == ColumnType::Numeric || (is_guess && !has_class_numbers())) {
    if (numbers_.count() == 0) return unusable(cat("has only texts, such as ", texts_.example));
    if (numbers_.is_constant()) return unusable("has the same value in all training rows");
    numbers_.measure(schema.target, false);
    constexpr std::size_t kMaxLikelyClasses = 1000;
    const bool may_be_classes = is_guess && numbers_.has_only_integers() && labels_.is_complete() &&
                                labels_.counts().size() <= kMaxLikelyClasses;
    return ColumnNote{
        column_.name,
        cat("target: regression, from ", to_text(numbers_.min()), " to ", to_text(numbers_.max()),
            may_be_classes ? " (if these integers are classes, add --task "
                             "classification)"
                           : ""),
        true};
  }

  if (!labels_.is_complete()) {
    return unusable(cat("has more than ", kMaxClasses, " different values",
                        texts_.count > 0 ? cat(", and texts such as ", texts_.example) : ""),
                    "check --target, or add --task regression");
  }
  for (const auto& [label, count] : labels_.counts()) {
    if (!is_guess || std::isfinite(parse_double(label).value_or(NAN)))
      schema.labels.push_back(label);
  }
  sort_labels(schema.labels);
  if (schema.labels.size() == 1)
    return unusable(cat("is ", quoted_cell(schema.labels[0]), " in all rows"));
  const bool has_numbers = numbers_.count() > 0;
  const bool is_mostly_unique = 2 * schema.labels.size() > numbers_.count() + texts_.count;
  if (type_ == ColumnType::Auto && !is_guess && is_mostly_unique && schema.labels.size() > 20) {
    return unusable(
        cat("has ", schema.labels.size(), " different values, and texts such as ", texts_.example),
        "check --target, or add --task regression or --task classification");
  }
  const bool may_be_quantity = type_ == ColumnType::Auto && has_numbers && schema.labels.size() > 2;
  return ColumnNote{column_.name,
                    cat("target: classification into ", schema.labels.size(), " classes",
                        may_be_quantity ? " (if these are quantities, add --task regression)" : ""),
                    true};
}

}  // namespace paceline::trainers
