#include "paceline/trainers/prepared/conversion.h"

#include <algorithm>
#include <limits>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::train {

Splitter::Splitter(double validation_share, std::uint64_t seed)
    : share_(validation_share), rng_(Rng(seed).stream("validation")) {
  draw();
}

void Splitter::draw() {
  constexpr double kMinShare = 1e-12;
  if (share_ < kMinShare) {
    held_out_ = std::numeric_limits<std::uint64_t>::max();
    return;
  }
  const auto start_of = [&](std::uint64_t stretch) {
    return static_cast<std::uint64_t>(static_cast<double>(stretch) / share_);
  };
  const std::uint64_t start = start_of(stretch_);
  held_out_ = start + rng_.below(std::max<std::uint64_t>(start_of(++stretch_) - start, 1));
}

Split Splitter::next() {
  if (sample_++ < held_out_) return Split::Train;
  draw();
  return Split::Test;
}

Result<std::vector<Input>> inputs_of(const Conversion& conversion) {
  const store::RunSpec::Data& data = conversion.data;
  const bool has_file = !data.validation_path.empty();
  if (const bool needs_targets = has_file && data.has_target_file();
      needs_targets == data.validation_target.empty()) {
    return fail(Code::InvalidArgument,
                needs_targets ? "the validation data needs a file of targets too"
                              : "--validation-target needs --validation and --target FILE.npy",
                needs_targets ? "add --validation-target FILE.npy" : "leave it out",
                "--validation");
  }
  if (has_file && data.validation != store::RunSpec::Data{}.validation) {
    return fail(Code::InvalidArgument, "the validation data replaces the random split",
                "leave out data.validation", "--validation");
  }
  std::vector<Input> inputs{
      {data.path, data.target, Splitter(has_file ? 0 : data.validation, conversion.seed)}};
  if (has_file) {
    inputs.push_back({.path = data.validation_path,
                      .target = data.has_target_file() ? data.validation_target : data.target,
                      .splitter = Splitter(1, conversion.seed),
                      .is_validation = true});
  }
  return inputs;
}

TargetEncoder::Outliers outliers_of(const Conversion& conversion, const Input& input) {
  const bool keeps = input.is_validation || !conversion.data.clip_outliers;
  return keeps ? TargetEncoder::Outliers::Keep : TargetEncoder::Outliers::LeaveOut;
}

Result<std::unique_ptr<RowReader>> open_targets(const std::string& path) {
  auto targets = open_rows(path);
  if (!targets || (*targets)->columns().size() == 1) return targets;
  return fail(Code::Corruption,
              cat("expected the shape (rows,), got ", (*targets)->columns().size(), " columns"),
              "save one target for each row. For one-hot labels, save labels.argmax(1)", path);
}

std::vector<std::string> list_of_names(const std::string& text) {
  std::vector<std::string> names;
  for (const std::string_view name : split(text, ',')) {
    if (!trim(name).empty()) names.emplace_back(trim(name));
  }
  return names;
}

ColumnType target_type(store::LearningTask task) {
  if (task == store::LearningTask::Auto) return ColumnType::Auto;
  return task == store::LearningTask::Regression ? ColumnType::Numeric : ColumnType::Categorical;
}

PartWriters::PartWriters(const std::filesystem::path& folder, const Schema& schema)
    : train_(folder, Manifest{}.train.name, schema),
      validation_(folder, Manifest{}.validation.name, schema) {}

Status PartWriters::add(Split split, std::span<const float> values, float target) {
  return (split == Split::Train ? train_ : validation_).add(values, target);
}

Result<Manifest> PartWriters::finish(Manifest manifest, const std::string& path) {
  const auto train = train_.finish();
  if (!train) return fail(train.error());
  const auto validation = validation_.finish();
  if (!validation) return fail(validation.error());
  const Schema& schema = manifest.schema;
  if (train->rows == 0) {
    const auto note = std::ranges::find(manifest.notes, schema.target.name, &ColumnNote::column);
    return fail(Code::Corruption,
                cat("no sample is left for training",
                    note == manifest.notes.end() ? "" : ": " + note->text),
                "add samples with labels", path);
  }
  std::vector<std::string> untrained;
  for (std::size_t i = 0; i < schema.labels.size(); ++i) {
    if (train->class_counts[i] == 0 && validation->class_counts[i] > 0)
      untrained.push_back(schema.labels[i]);
  }
  if (!untrained.empty()) {
    manifest.notes.push_back({schema.target.name,
                              cat("only the validation data has ", quoted_names(untrained, 5)),
                              true});
  }
  manifest.train = *train;
  manifest.validation = *validation;
  return manifest;
}

}  // namespace paceline::train
