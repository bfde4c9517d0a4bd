#include "paceline/trainers/prepared/manifest.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/hash.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/stored_format.h"

namespace paceline::trainers {
namespace {

using Json = nlohmann::ordered_json;

// Append a migration whenever the keys or the meaning of the files change (CONTRIBUTING.md).
const store::StoredFormat<Json>& manifest_format() {
  static const store::StoredFormat<Json> kFormat{
      .subject = "this prepared data",
      .oldest = 2,
      .migrations = {
          [](Json&) {},  // 3: a schema may have a version and dates.
          [](Json&) {},  // 4: a schema may have version 3.
          [](Json&) {},  // 5: a schema may have version 4.
      }};
  return kFormat;
}

Json part_json(const Part& part) {
  return {{"rows", part.rows},
          {"inputs_sha256", part.inputs_sha256},
          {"targets_sha256", part.targets_sha256},
          {"class_counts", part.class_counts},
          {"target_sum", part.target_sum},
          {"target_squares", part.target_squares}};
}

// nlohmann would cast any number, also one that does not fit.
std::uint64_t count_of(const Json& json) {
  return json.is_number_unsigned() ? json.get<std::uint64_t>() : 0;
}

// The manifest chooses no file name, so it cannot lead outside its folder.
Part read_part(const Json& json, std::string name) {
  Part part{std::move(name)};
  part.rows = count_of(json.at("rows"));
  part.inputs_sha256 = json.at("inputs_sha256");
  part.targets_sha256 = json.at("targets_sha256");
  for (const Json& count : json.at("class_counts")) part.class_counts.push_back(count_of(count));
  part.target_sum = json.at("target_sum");
  part.target_squares = json.at("target_squares");
  return part;
}

bool is_consistent(const Manifest& manifest) {
  constexpr std::uint64_t kMaxRows = 1'000'000'000'000;
  const auto fits = [&](const Part& part) {
    return part.rows <= kMaxRows && part.class_counts.size() == manifest.schema.labels.size();
  };
  const auto is_partition = [&](const Part& part) { return part.rows > 0 && fits(part); };
  return !manifest.partitions.empty() && manifest.partitions.size() <= kMaxPartitions &&
         std::ranges::all_of(manifest.partitions, is_partition) && fits(manifest.training_set()) &&
         fits(manifest.validation);
}

}  // namespace

std::string partition_name(std::size_t index) { return cat("partition-", index); }

Part Manifest::training_set() const {
  Part sum{.name = "train", .class_counts = std::vector<std::uint64_t>(schema.labels.size())};
  for (const Part& part : partitions) {
    sum.rows += part.rows;
    sum.target_sum += part.target_sum;
    sum.target_squares += part.target_squares;
    for (std::size_t i = 0; i < sum.class_counts.size(); ++i)
      sum.class_counts[i] += part.class_counts[i];
  }
  return sum;
}

std::vector<std::uint64_t> Manifest::partition_sizes() const {
  std::vector<std::uint64_t> sizes;
  for (const Part& part : partitions) sizes.push_back(part.rows);
  return sizes;
}

std::string Manifest::inputs() const {
  Sha256 hash;
  for (const Part& part : partitions) hash.update(part.inputs_sha256 + part.targets_sha256);
  hash.update(validation.inputs_sha256 + validation.targets_sha256);
  Json json{{"checksum", hash.hex().substr(0, 16)}};
  json.update(to_json(schema));
  return json.dump();
}

std::string to_json_text(const Manifest& manifest) {
  Json notes = Json::array();
  for (const ColumnNote& note : manifest.notes)
    notes.push_back({{"column", note.column}, {"text", note.text}, {"warning", note.is_warning}});
  Json partitions = Json::array();
  for (const Part& part : manifest.partitions) partitions.push_back(part_json(part));
  const Json json{{"format", manifest_format().current()},
                  {"notes", std::move(notes)},
                  {"partitions", std::move(partitions)},
                  {manifest.validation.name, part_json(manifest.validation)},
                  {"schema", to_json(manifest.schema)}};
  return json.dump(1, ' ', false, Json::error_handler_t::replace) + "\n";
}

Result<Manifest> parse_manifest(std::string_view text) {
  constexpr const char* kFix = "copy the folder again, or train on the original files";
  const auto invalid = fail(Code::Corruption, "invalid manifest of a prepared data set", kFix);
  Json json = parse_json_or_null(text, kLocalJson);
  if (!json.contains("format")) return invalid;
  if (const Status migrated = manifest_format().migrate(json); !migrated) {
    return fail(Code::Corruption, migrated.error().what,
                "use the version of Paceline that prepared it, or train on the original files");
  }
  try {
    auto schema = schema_from_json(json.at("schema"));
    if (!schema) return invalid;
    Manifest manifest{.schema = std::move(*schema)};
    for (const Json& part : json.at("partitions"))
      manifest.partitions.push_back(read_part(part, partition_name(manifest.partitions.size())));
    manifest.validation = read_part(json.at("validation"), manifest.validation.name);
    for (const Json& note : json.at("notes"))
      manifest.notes.push_back({note.at("column"), note.at("text"), note.at("warning")});
    if (is_consistent(manifest)) return manifest;
    return invalid;
  } catch (const Json::exception&) {
    return invalid;
  }
}

std::filesystem::path manifest_file(const std::filesystem::path& folder) {
  return folder / "manifest.json";
}

// A folder of images may have a manifest.json of its own.
bool is_prepared(const std::filesystem::path& folder) {
  const auto files = store::list_folder(folder).value_or(std::vector<std::filesystem::path>{});
  const auto has_inputs = [](auto& file) { return file.string().ends_with("-inputs.npy"); };
  return std::ranges::any_of(files, has_inputs) || read_manifest(folder).has_value();
}

Result<Manifest> read_manifest(const std::filesystem::path& folder) {
  if (store::is_missing(manifest_file(folder))) {
    return fail(Code::NotFound, "this file is missing",
                "copy it here. If `paceline partition` was interrupted, type that command again",
                manifest_file(folder).string());
  }
  const auto manifest = store::read_file(manifest_file(folder)).and_then(parse_manifest);
  return manifest ? manifest : fail_at(manifest.error(), manifest_file(folder).string());
}

Baseline baseline_of(const Manifest& manifest) {
  const Part train = manifest.training_set();
  const Part& validation = manifest.validation;
  if (validation.rows == 0) return {};
  const auto train_rows = static_cast<double>(train.rows);
  const auto rows = static_cast<double>(validation.rows);
  if (manifest.schema.is_regression()) {
    const double mean = validation.target_sum / rows;
    return {.loss = std::max(0.0, validation.target_squares / rows - mean * mean)};
  }
  double loss = 0;
  for (std::size_t i = 0; i < train.class_counts.size(); ++i) {
    // Half a sample keeps the loss finite for a class that only the validation set has.
    const double share = std::max(static_cast<double>(train.class_counts[i]), 0.5) / train_rows;
    loss -= static_cast<double>(validation.class_counts[i]) * std::log(share);
  }
  const auto majority = std::ranges::max_element(train.class_counts) - train.class_counts.begin();
  const std::uint64_t correct = validation.class_counts[static_cast<std::size_t>(majority)];
  return {.accuracy = static_cast<double>(correct) / rows, .loss = loss / rows};
}

double class_skew(const Manifest& manifest) {
  const Part train = manifest.training_set();
  const auto rows = static_cast<double>(train.rows);
  double chi_squared = 0;
  double classes = 0;
  for (std::size_t i = 0; i < train.class_counts.size(); ++i) {
    if (train.class_counts[i] == 0) continue;
    ++classes;
    const double share = static_cast<double>(train.class_counts[i]) / rows;
    for (const Part& part : manifest.partitions) {
      const double expected = share * static_cast<double>(part.rows);
      chi_squared += std::pow(static_cast<double>(part.class_counts[i]) - expected, 2) / expected;
    }
  }
  const auto partitions = static_cast<double>(manifest.partitions.size());
  if (classes < 2 || partitions < 2) return 0;
  const double by_chance = (classes - 1) * (partitions - 1);
  return std::sqrt(std::max(0.0, chi_squared - by_chance) / rows /
                   (std::min(classes, partitions) - 1));
}

}  // namespace paceline::trainers
