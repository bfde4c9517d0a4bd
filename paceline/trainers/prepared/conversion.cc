#include "paceline/trainers/prepared/conversion.h"

#include <algorithm>
#include <limits>
#include <numeric>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/machine.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/images/image.h"

namespace paceline::trainers {
namespace {

namespace fs = std::filesystem;

Result<std::optional<Schema>> given_schema(const store::RunSpec::Data& data) {
  if (data.schema.empty()) return std::nullopt;
  const auto schema = parse_schema(data.schema);
  if (!schema) return fail_at(schema.error(), "data.schema");
  if (schema->image.has_value() == (data.name == "images")) return *schema;
  return invalid(cat("the earlier model was trained on ", schema->image ? "images" : "a table"),
                 "give data of that kind", "--init-from");
}

// Returns the path and the stamp of each input.
Result<std::vector<std::pair<std::string, std::string>>> stamp_inputs(
    const store::RunSpec::Data& data, std::vector<std::string> paths) {
  for (const store::DataPath& path : store::data_paths(data)) {
    if (path.key != "data.path") paths.push_back(data.*path.member);
  }
  std::vector<std::pair<std::string, std::string>> stamps;
  for (const std::string& path : paths) {
    const auto stamp = stamp_of_input(path);
    if (!stamp) return fail(stamp.error());
    stamps.emplace_back(path, *stamp);
  }
  return stamps;
}

}  // namespace

Result<std::string> stamp_of_input(const fs::path& path) {
  std::error_code error;
  if (fs::is_regular_file(path, error)) return os::stamp_of(path);
  if (store::is_missing(path))
    return fail(Code::NotFound, "there is no such file or folder", "check the path", path.string());
  if (fs::is_other(path, error)) {
    return fail(Code::NotFound, "the data is read twice, so it cannot be a pipe or a device",
                "save the data in a file", path.string());
  }
  return list_images(fs::weakly_canonical(path, error).string()).map([](const auto& images) {
    Sha256 hash;
    for (const std::string& image : images) hash.update(cat(image, '\0', os::stamp_of(image)));
    return hash.hex();
  });
}

Result<Manifest> convert(const store::RunSpec& spec, const Partitioning& partitioning,
                         const fs::path& folder, const OnProgress& on_progress) try {
  constexpr std::uint64_t kOtherFiles = 64;
  const auto schema = given_schema(spec.data);
  if (!schema) return fail(schema.error());
  const auto stamps = stamp_inputs(spec.data, partitioning.files);
  if (!stamps) return fail(stamps.error());
  os::raise_file_limit(2 * partitioning.partitions() + kOtherFiles);
  const Conversion conversion{spec.data, partitioning, spec.run.seed, *schema, folder, on_progress};
  auto manifest = (spec.data.name == "images" ? convert_images : convert_table)(conversion);
  if (!manifest) return manifest;
  for (const auto& [path, stamp] : *stamps) {
    if (stamp_of_input(path) == stamp) continue;
    return fail(Code::Corruption, "the data has changed while it was read",
                "start again when it is complete", path);
  }
  const Status written = store::write_file(manifest_file(folder), to_json_text(*manifest));
  return written ? manifest : fail(written.error());
} catch (const std::bad_alloc&) {
  return fail(Code::Refused, "the memory does not suffice to prepare the data",
              "use fewer columns, or smaller images", partitioning.files.front());
}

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
    return invalid(needs_targets ? "the validation data needs a file of targets too"
                                 : "--validation-target needs --validation and --target FILE.npy",
                   needs_targets ? "add --validation-target FILE.npy" : "leave it out",
                   "--validation");
  }
  if (has_file && data.validation != store::RunSpec::Data{}.validation) {
    return invalid("the validation data replaces the random split", "leave out data.validation",
                   "--validation");
  }
  std::vector<Input> inputs{
      {.paths = conversion.partitioning.files,
       .target = data.target,
       .splitter = Splitter(has_file ? 0 : data.validation, conversion.seed)}};
  if (has_file) {
    inputs.push_back({.paths = {data.validation_path},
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

Result<CsvFormat> format_of_options(const store::RunSpec::Data& data) {
  CsvFormat format{.has_header = data.header,
                   .date_order = date_order_named(data.date_order),
                   .encoding = data.encoding};
  const std::string separator = data.separator == "tab" ? "\t" : data.separator;
  if (separator.size() > 1 || separator.find_first_not_of(",;\t| ") != separator.npos) {
    return invalid(cat(quoted_cell(separator), " cannot separate cells"),
                   "use ',', ';', '|', ' ' or tab", "data.separator");
  }
  if (!data.decimal.empty() && data.decimal != "." && data.decimal != ",") {
    return invalid(cat(quoted_cell(data.decimal), " is not a decimal mark"), "use '.' or ','",
                   "data.decimal");
  }
  if (!data.date_order.empty() && !format.date_order) {
    return invalid(cat(quoted_cell(data.date_order), " is not an order of day and month"),
                   "use dmy or mdy", "data.date_order");
  }
  if (!separator.empty()) format.separator = separator.front();
  if (!data.decimal.empty()) format.decimal = data.decimal.front();
  return format;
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

PartWriters::PartWriters(const Conversion& conversion, const Schema& schema, std::uint64_t held_out)
    : partitioning_(conversion.partitioning),
      validation_(conversion.folder, Manifest{}.validation.name, schema),
      rng_(Rng(conversion.seed).stream("partitions")),
      held_out_(held_out) {
  for (std::size_t i = 0; i < partitioning_.partitions(); ++i)
    partitions_.emplace_back(conversion.folder, partition_name(i), schema);
}

bool PartWriters::keeps_for_validation() {
  if (held_out_ <= partitioning_.max_validation.value_or(held_out_)) return true;
  credit_ += *partitioning_.max_validation;
  if (credit_ < held_out_) return false;
  credit_ -= held_out_;
  return true;
}

std::size_t PartWriters::next_partition() {
  if (stretch_.empty()) {
    stretch_.resize(partitions_.size());
    std::iota(stretch_.begin(), stretch_.end(), 0);
    rng_.shuffle(std::span(stretch_));
  }
  const std::size_t partition = stretch_.back();
  stretch_.pop_back();
  return partition;
}

Status PartWriters::add(Split split, std::size_t file, std::span<const float> values,
                        float target) {
  if (split == Split::Test && keeps_for_validation()) return validation_.add(values, target);
  return partitions_[partitioning_.shuffled ? next_partition() : file].add(values, target);
}

Status PartWriters::check_none_is_empty(const Manifest& manifest) const {
  const auto empty = std::ranges::find(manifest.partitions, 0U, &Part::rows);
  if (empty == manifest.partitions.end()) return {};
  const std::uint64_t rows = manifest.training_set().rows;
  if (partitioning_.shuffled && rows > 0) {
    return invalid(cat("the data has only ", counted(rows, "training sample")),
                   "take fewer partitions", "--partitions");
  }
  const auto file = static_cast<std::size_t>(empty - manifest.partitions.begin());
  const auto note =
      std::ranges::find(manifest.notes, manifest.schema.target.name, &ColumnNote::column);
  return fail(
      Code::Corruption,
      cat(rows > 0 ? "this file gives its partition no sample" : "no sample is left for training",
          rows > 0 || note == manifest.notes.end() || !note->is_warning ? "" : ": " + note->text),
      "add samples with labels", partitioning_.files[file]);
}

Result<Manifest> PartWriters::finish(Manifest manifest) {
  for (PartWriter& writer : partitions_) {
    auto part = writer.finish();
    if (!part) return fail(part.error());
    manifest.partitions.push_back(std::move(*part));
  }
  const auto validation = validation_.finish();
  if (!validation) return fail(validation.error());
  if (auto ok = check_none_is_empty(manifest); !ok) return fail(ok.error());
  const Schema& schema = manifest.schema;
  const Part train = manifest.training_set();
  std::vector<std::string> untrained;
  for (std::size_t i = 0; i < schema.labels.size(); ++i) {
    if (train.class_counts[i] == 0 && validation->class_counts[i] > 0)
      untrained.push_back(schema.labels[i]);
  }
  if (!untrained.empty()) {
    manifest.notes.push_back({schema.target.name,
                              cat("only the validation data has ", quoted_names(untrained, 5)),
                              true});
  }
  manifest.validation = *validation;
  return manifest;
}

}  // namespace paceline::trainers
