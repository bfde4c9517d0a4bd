#include "paceline/trainers/tabular/table.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <map>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/core/sample_order.h"
#include "paceline/store/run_spec.h"

namespace paceline::train {
namespace {

using store::LearningTask;

// The open files of a table, and the columns that the model uses.
struct TableFiles {
  std::unique_ptr<RowReader> rows;
  std::unique_ptr<RowReader> separate_targets;  // Null if the target is a column of `rows`.
  std::vector<std::size_t> features;
  std::size_t target = 0;

  const RowReader& target_rows() const { return separate_targets ? *separate_targets : *rows; }

  Result<bool> next() {
    const auto has_row = rows->next();
    if (!has_row || !separate_targets) return has_row;
    const auto has_target = separate_targets->next();
    if (!has_target || *has_target == *has_row) return has_target;
    return fail(Code::Corruption, *has_row ? "this row has no target" : "this target has no row",
                "give both files the same number of rows",
                *has_row ? rows->place() : separate_targets->place());
  }
};

Result<std::unique_ptr<RowReader>> open_regular_file(const std::string& path) {
  std::error_code error;
  if (!std::filesystem::is_other(path, error)) return open_rows(path);
  return fail(Code::NotFound, "each worker reads the data, so it cannot be a pipe or a device",
              "save the data in a file", path);
}

// As in NumPy, -1 is the last column.
Result<std::size_t> find_named_column(const RowReader& rows, const std::string& name,
                                      const std::string& path) {
  const auto found = find_column(rows, name, path);
  return !found && name == "-1" ? rows.columns().size() - 1 : found;
}

Status open_target(TableFiles& files, const store::RunSpec::Data& data) {
  if (data.target.empty()) {
    return fail(Code::InvalidArgument, "the table needs a target to predict",
                cat("add --target COLUMN or --target FILE.npy. The last column is ",
                    quoted_cell(files.rows->columns().back())),
                data.path);
  }
  if (!data.has_target_file()) {
    return find_named_column(*files.rows, data.target, data.path).map([&](std::size_t column) {
      files.target = column;
    });
  }
  auto targets = open_regular_file(data.target);
  if (!targets) return fail(targets.error());
  if (const std::size_t columns = (*targets)->columns().size(); columns != 1) {
    return fail(Code::Corruption, cat("expected the shape (rows,), got ", columns, " columns"),
                "save one target for each row. For one-hot labels, save labels.argmax(1)",
                data.target);
  }
  files.separate_targets = std::move(*targets);
  return {};
}

Result<TableFiles> open_table(const store::RunSpec::Data& data) {
  if (data.path.empty())
    return fail(Code::InvalidArgument, "the run trains on a table", "add --data FILE");
  auto rows = open_regular_file(data.path);
  if (!rows) return fail(rows.error());
  TableFiles files{.rows = std::move(*rows)};
  if (auto ok = open_target(files, data); !ok) return fail(ok.error());
  // pandas and R write the row numbers into a column without a name.
  for (std::size_t i = 0; i < files.rows->columns().size(); ++i) {
    if (!files.rows->columns()[i].empty()) files.features.push_back(i);
  }
  if (!files.separate_targets) std::erase(files.features, files.target);
  for (const std::string_view name : split(data.ignore, ',')) {
    if (name.empty()) continue;
    const auto ignored = find_named_column(*files.rows, std::string(trim(name)), data.path);
    if (!ignored) return fail(ignored.error());
    std::erase(files.features, *ignored);
  }
  if (!files.features.empty()) return files;
  return fail(Code::Corruption, "the table has no feature", "add a column beside the target",
              data.path);
}

// Collects the target column in one pass. With LearningTask::Auto it collects classes, until the
// values show that they are quantities.
class Targets {
 public:
  explicit Targets(LearningTask task) : task_(task) {}

  Status add(const RowReader& rows, std::size_t column) {
    constexpr std::size_t kMaxNumericClasses = 20;
    if (task_ == LearningTask::Regression)
      return read_number(rows, column, kFix).map([&](float value) { values_.push_back(value); });
    const std::optional<double> number = rows.number(column);
    if (number) {
      if (const auto finite = read_number(rows, column, kFix); !finite) return fail(finite.error());
    }
    // A missing value must not become a class. R writes it as NA.
    if (task_ == LearningTask::Auto && rows.text(column) == "NA")
      return bad_cell(rows, column, "a target", kFix);
    if (task_ == LearningTask::Auto && !labels_.empty() &&
        number.has_value() != numbers_.front().has_value()) {
      return bad_cell(
          rows, column,
          number ? cat("a text like the first row's ", quoted_cell(labels_.front())) : "a number",
          kFix);
    }
    if (auto ok = add_label(rows, column, number); !ok) return ok;
    if (task_ == LearningTask::Auto && number &&
        (*number != std::trunc(*number) || labels_.size() > kMaxNumericClasses)) {
      become_regression();
    }
    return {};
  }

  const std::vector<std::string>& labels() const { return labels_; }
  std::deque<float> take_values() { return std::move(values_); }

 private:
  static constexpr std::string_view kFix =
      "fix or delete the row. If the values are names of classes, add --task classification";

  // "1" and "1.0" are the same class.
  Status add_label(const RowReader& rows, std::size_t column, std::optional<double> number) {
    constexpr std::size_t kMaxClasses = 10'000;
    const std::string label = rows.text(column);
    const auto [entry, is_new] =
        classes_.try_emplace(number ? to_text(*number + 0.0) : label, labels_.size());
    values_.push_back(static_cast<float>(entry->second));
    if (!is_new) return {};
    if (label.empty() || !is_utf8(label))
      return bad_cell(rows, column, "a number or UTF-8 text", "fix or delete the row");
    if (labels_.size() == kMaxClasses)
      return bad_cell(rows, column, cat("one of at most ", kMaxClasses, " classes"),
                      "check --target");
    labels_.push_back(label);
    numbers_.push_back(number);
    return {};
  }

  void become_regression() {
    for (float& value : values_)
      value = static_cast<float>(*numbers_[static_cast<std::size_t>(value)]);
    labels_.clear();
    task_ = LearningTask::Regression;
  }

  LearningTask task_;
  std::deque<float> values_;                    // [rows] Classes, or quantities.
  std::vector<std::string> labels_;             // [classes] In the order of the file.
  std::vector<std::optional<double>> numbers_;  // [classes]
  std::map<std::string, std::size_t> classes_;
};

// Welford's algorithm (1962), which gives a constant column a deviation of exactly 0.
struct Moments {
  double count = 0;
  double mean = 0;
  double squares = 0;

  void add(double value) {
    const double difference = value - mean;
    mean += difference / ++count;
    squares += difference * (value - mean);
  }
  void write_to(Column& column) const {
    column.mean = mean;
    column.scale = squares > 0 ? std::sqrt(squares / count) : 1;
  }
};

void hash_values(Sha256& hash, const std::deque<float>& values) {
  std::vector<float> block;
  for (auto at = values.begin(); at != values.end(); at += std::ssize(block)) {
    block.assign(at, at + std::min<std::ptrdiff_t>(values.end() - at, 4096));
    hash.update(std::as_bytes(std::span(block)));
  }
}

Status read_all_rows(TableFiles& files, std::deque<float>& features, Targets& targets) {
  constexpr std::string_view kFix = "fix the cell, or leave the column out with --ignore COLUMN";
  while (true) {
    const auto has_row = files.next();
    if (!has_row) return fail(has_row.error());
    if (!*has_row) return {};
    for (const std::size_t column : files.features) {
      const auto value = read_number(*files.rows, column, kFix);
      if (!value) return fail(value.error());
      features.push_back(*value);
    }
    if (auto ok = targets.add(files.target_rows(), files.target); !ok) return ok;
  }
}

}  // namespace

Result<Table> Table::load(const store::RunSpec& config) try {
  const store::RunSpec::Data& data = config.data;
  auto files = open_table(data);
  if (!files) return fail(files.error());
  Table table;
  Targets targets(data.task);
  if (auto ok = read_all_rows(*files, table.features_, targets); !ok) return fail(ok.error());
  table.targets_ = targets.take_values();
  const std::uint64_t rows = table.targets_.size();
  if (rows == 0) return fail(Code::Corruption, "the table has no rows", "add some", data.path);
  if (targets.labels().size() == 1) {
    return fail(Code::Corruption,
                cat("all rows have the target ", quoted_cell(targets.labels()[0])),
                "check --target", data.path);
  }

  Schema& schema = table.schema_;
  const std::vector<std::string>& names = files->rows->columns();
  for (const std::size_t column : files->features)
    schema.features.push_back({names[column], column});
  schema.columns = names.size();
  schema.target = {files->separate_targets ? "target" : names[files->target], files->target};
  schema.labels = targets.labels();
  Sha256 hash;
  hash_values(hash, table.features_);
  hash_values(hash, table.targets_);
  schema.checksum = hash.hex().substr(0, 16);

  const double held_out = std::round(data.validation * static_cast<double>(rows));
  table.validation_rows_ = std::min(static_cast<std::uint64_t>(held_out), rows - 1);
  table.split_seed_ = Rng(config.run.seed).stream("validation").next();
  table.measure_columns();
  return table;
} catch (const std::bad_alloc&) {
  return fail(Code::Refused, "the table does not fit into memory", "use fewer rows or columns",
              config.data.path);
}

// The validation rows stay out of the statistics, as new data will.
void Table::measure_columns() {
  std::vector<Moments> features(schema_.features.size());
  Moments target;
  for (std::uint64_t sample = 0; sample < size(Split::Train); ++sample) {
    const std::uint64_t row = row_of(Split::Train, sample);
    auto value = features_.begin() + static_cast<std::ptrdiff_t>(row * features.size());
    for (Moments& feature : features) feature.add(*value++);
    target.add(targets_[row]);
  }
  for (std::size_t i = 0; i < features.size(); ++i) features[i].write_to(schema_.features[i]);
  if (schema_.is_regression()) target.write_to(schema_.target);
}

std::uint64_t Table::size(Split split) const {
  return split == Split::Test ? validation_rows_ : targets_.size() - validation_rows_;
}

// The validation rows come first in a shuffle of all rows.
std::uint64_t Table::row_of(Split split, std::uint64_t sample) const {
  return core::SampleOrder(split_seed_, targets_.size())
      .sample_at(split == Split::Test ? sample : validation_rows_ + sample);
}

float Table::read(Split split, std::uint64_t sample, float* features) const {
  const std::uint64_t row = row_of(split, sample);
  auto value = features_.begin() + static_cast<std::ptrdiff_t>(row * schema_.features.size());
  for (const Column& column : schema_.features) *features++ = column.standardized(*value++);
  return schema_.target.standardized(targets_[row]);
}

std::string Table::description() const {
  const std::string target = quoted_cell(schema_.target.name);
  return cat(size(Split::Train), " training rows, ", size(Split::Test), " validation rows, ",
             schema_.features.size(), " features; ",
             schema_.is_regression()
                 ? cat("regression of ", target, " (loss: mean squared error / variance)")
                 : cat("classification of ", target, " into ", schema_.outputs(), " classes"));
}

Status check_table_files(const store::RunSpec& config) {
  return open_table(config.data).map([](const TableFiles&) {});
}

}  // namespace paceline::train
