#include "paceline/launch/own_data.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <map>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/launch/console/progress_bar.h"
#include "paceline/launch/initial_model.h"
#include "paceline/store/checkpoint.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/images/image.h"

namespace paceline::launch {
namespace {

constexpr std::size_t kMaxSchemaBytes = 600'000;  // A spec has at most a megabyte.

bool may_have_images(const std::string& folder) {
  const auto entries = store::list_folder(folder).value_or(std::vector<std::filesystem::path>{});
  std::error_code error;
  return std::ranges::any_of(entries, [&](const std::filesystem::path& entry) {
    return is_directory(entry, error) || trainers::has_image_extension(entry.string());
  });
}

// A schema of version 1 leaves out the rows beyond its target's bounds. A new run keeps them.
trainers::Schema with_all_targets(trainers::Schema schema) {
  schema.target.low = trainers::Column{}.low;
  schema.target.high = trainers::Column{}.high;
  return schema;
}

// Today's rules may choose other columns than those of an earlier version. So a run of that version
// converts its files by its own schema. Returns an empty text for any other run.
std::string schema_of_earlier_version(const store::RunSpec& spec) {
  if (spec.run.resume.empty() || trainers::is_prepared(spec.data.path)) return {};
  const auto saved = store::read_newest_checkpoint(store::RunFolder{spec.run.resume}.checkpoints(),
                                                   [](const Error&) {});
  if (!saved) return {};  // The run reports a missing or damaged checkpoint.
  const auto schema = trainers::parse_schema((*saved)->inputs);
  if (!schema || schema->version == trainers::kSchemaVersion) return {};
  return trainers::to_json(*schema).dump();
}

// A run with --init-from keeps the layers and the schema of the earlier model. The schema becomes a
// part of the spec, so that further hosts and a resume need no access to that model.
Result<std::vector<store::Override>> inherit_model(store::RunSpec& given) {
  const auto model = read_initial_model(given);
  if (!model) return fail(model.error());
  if (!*model) return {};
  const auto schema = trainers::parse_schema((*model)->inputs);
  if (!schema) {
    return invalid("that run has not trained on a table or on own images", "name another run",
                   "--init-from");
  }
  const auto name =
      trainers::model_with((*model)->tensors, schema->input_shape(), schema->outputs());
  if (!name) return fail_at(name.error(), (*model)->file);
  given.data.schema = trainers::to_json(with_all_targets(*schema)).dump();
  if (given.data.schema.size() > kMaxSchemaBytes) {
    return invalid(cat("the columns and categories of that model exceed the limit of ",
                       kMaxSchemaBytes, " bytes"),
                   "train a new model", "--init-from");
  }
  given.model.name = *name;
  return std::vector<store::Override>{{"model.name", *name}, {"data.schema", given.data.schema}};
}

// An option that has no effect would mislead the user. `schema` is that of a prepared data set.
Status check_options_apply(const store::RunSpec::Data& data, const trainers::Schema* schema) {
  std::vector<std::string> unused = own_data_keys(data);
  const auto keep_only = [&](const std::vector<std::string>& keys) {
    std::erase_if(unused, [&](auto& key) { return std::ranges::count(keys, key) == 0; });
  };
  std::string reason;
  if (schema != nullptr) {
    if (!data.schema.empty() &&
        trainers::parse_schema(data.schema).map(with_all_targets) != with_all_targets(*schema)) {
      return invalid("this data was encoded for another model",
                     "name the original files, or add --init-from to `paceline partition` too",
                     data.path);
    }
    reason = "this data is prepared already";
    std::erase(unused, "data.schema");
    if (data.target == schema->target.name) std::erase(unused, "data.target");
  } else if (!data.schema.empty()) {
    reason = "the model of --init-from has its schema already";
    keep_only({"data.ignore", "data.numeric", "data.categorical", "data.task", "data.missing",
               "data.max_categories", "data.image_size"});
  } else if (data.name == "images") {
    reason = "the data is a set of images";
    keep_only({"data.ignore", "data.numeric", "data.categorical", "data.max_categories",
               "data.header", "data.separator", "data.decimal", "data.date_order"});
  } else {
    reason = "the data is a table";
    keep_only({"data.image_size"});
  }
  if (unused.empty()) return {};
  return invalid(cat(reason, ", so ", join(unused), " would have no effect"), "leave that out",
                 data.path);
}

struct StepDefaults {
  std::uint64_t batch_size = 0;
  double lr = 0;
  std::string lr_scale = "sqrt_workers";
};

StepDefaults step_defaults(const store::RunSpec& spec, std::uint64_t rows, bool has_images) {
  constexpr std::uint64_t kMaxUsualBatches = 4;
  constexpr std::uint64_t kMinBatchSize = 4;
  // A push costs more than the gradient of a few rows, so a large table gets larger batches.
  const auto usual = std::clamp<std::uint64_t>(rows / 100, 8, has_images ? 32 : 256);
  const double usual_lr = has_images ? 0.001 : 0.003;
  const double lr = spec.optimizer.config.name == "adadelta" ? 1 : usual_lr;  // It scales itself.
  if (!spec.splits_data()) return {usual, lr};
  // A step has one batch for each partition. Many partitions get smaller batches, so that an epoch
  // keeps its number of steps. The learning rate follows the step's size, as with sqrt_workers.
  const std::uint64_t partitions = spec.data.partitions;
  const auto batch_size = std::clamp(kMaxUsualBatches * usual / partitions, kMinBatchSize, usual);
  const auto batches = static_cast<double>(std::min(partitions, kMaxUsualBatches));
  return {batch_size, lr * std::sqrt(batches), "per_sample"};
}

std::vector<store::Override> training_defaults(store::RunSpec spec, const store::KeySet& keys,
                                               const trainers::Manifest& manifest) {
  constexpr std::uint64_t kEvaluations = 40;
  constexpr std::uint64_t kPatience = 12;
  const bool has_images = manifest.schema.image.has_value();
  const std::uint64_t rows = manifest.training_set().rows;
  // An image costs a hundred times as much as a row.
  const std::uint64_t usual_samples = has_images ? 300'000 : 2'000'000;
  if (!spec.train.samples && !spec.train.epochs)
    spec.train.samples = std::clamp(usual_samples, 5 * rows, 40 * rows);
  store::complete(spec, rows);
  spec.data.partitions = static_cast<std::uint32_t>(manifest.partitions.size());
  if (spec.data.partitions > 1 && !keys.contains("sync.policy")) spec.sync.policy = "bsp";
  const StepDefaults step = step_defaults(spec, rows, has_images);
  const bool can_stop_early = spec.train.evaluate && manifest.validation.rows > 0;
  std::vector<store::Override> defaults{
      {"train.samples", cat(*spec.train.samples)},
      {"train.batch_size", cat(step.batch_size)},
      {"data.partitions", cat(spec.data.partitions)},
      {"sync.policy", spec.sync.policy},
      {"train.eval_every_samples", cat(std::min(*spec.train.samples / kEvaluations, rows))},
      {"train.patience", cat(can_stop_early ? kPatience : 0)},
      {"optimizer.name", "adamw"},
      {"optimizer.lr", significant(step.lr, 2)},
      {"optimizer.schedule.name", "cosine"},
      {"optimizer.schedule.warmup", "0.05"},
      {"cluster.servers", "1"}};
  if (has_images && spec.data.schema.empty()) defaults.push_back({"model.name", "alexnet_small"});
  if (manifest.validation.rows == 0) defaults.push_back({"train.evaluate", "false"});
  // A learning rate that the user has chosen stays as it is.
  if (!keys.contains("optimizer.lr")) defaults.push_back({"optimizer.lr_scale", step.lr_scale});
  // A small table overfits, so it needs more weight decay. The same value
  // would be far too large for an optimizer that adds the decay to the gradient.
  if (!keys.contains("optimizer.name") || spec.optimizer.config.name == "adamw") {
    const double decay = std::min(2.0, 600 / static_cast<double>(rows));
    defaults.push_back({"optimizer.weight_decay", significant(decay, 2)});
  }
  return defaults;
}

std::string split_text(const trainers::Schema& schema) {
  const auto time = std::ranges::find_if(schema.features, &trainers::Column::orders_rows);
  if (time == schema.features.end())
    return "chosen at random; for a time series, give later rows with --validation FILE";
  return cat("the latest by ", trainers::quoted_cell(time->name), ", which orders the table");
}

// The columns that have the same note.
struct NoteGroup {
  std::vector<std::string> columns;
  const trainers::ColumnNote* note = nullptr;
};

std::vector<NoteGroup> group_notes(std::span<const trainers::ColumnNote> notes) {
  std::vector<NoteGroup> groups;
  std::map<std::string, std::size_t> position_of;
  for (const trainers::ColumnNote& note : notes) {
    const auto [entry, is_new] = position_of.emplace(note.text, groups.size());
    if (is_new) groups.push_back({.note = &note});
    groups[entry->second].columns.push_back(note.column.empty() ? "(no name)" : note.column);
  }
  std::ranges::stable_sort(groups, std::greater{},
                           [](auto& group) { return group.note->is_warning; });
  return groups;
}

// Names as many columns as fit into the width, and at least one.
std::string column_list(std::span<const std::string> columns, std::size_t width) {
  constexpr std::size_t kMaxName = 200;
  std::string list = columns[0].size() > kMaxName ? trainers::quoted_cell(columns[0]) : columns[0];
  std::size_t named = 1;
  for (; named < columns.size() && list.size() + 2 + columns[named].size() <= width; ++named)
    list += cat(", ", columns[named]);
  return named == columns.size() ? list : cat(list, " and ", columns.size() - named, " more");
}

}  // namespace

std::vector<std::string> own_data_keys(const store::RunSpec::Data& data) {
  const store::RunSpec::Data common{.name = data.name,
                                    .path = data.path,
                                    .partitions = data.partitions,
                                    .prepared = data.prepared};
  const std::vector<store::KeyDoc> usual = store::config_keys({.data = common});
  std::vector<std::string> keys;
  auto other = usual.begin();
  for (const store::KeyDoc& key : store::config_keys({.data = data})) {
    if (key.value != other++->value) keys.push_back(key.key);
  }
  return keys;
}

// A folder without images or subfolders holds the files of the default built-in data set.
bool names_own_data(const store::RunSpec& given, const store::KeySet& keys) {
  if (keys.contains("data.name")) return !given.data.is_builtin();
  const std::string& path = given.data.path;
  if (!own_data_keys(given.data).empty() || trainers::is_prepared(path)) return true;
  if (path.empty() || trainers::check_files(given.data.name, path)) return false;
  std::error_code error;
  return std::filesystem::path(path).has_extension() ||
         std::filesystem::is_regular_file(path, error) || may_have_images(path);
}

Result<OwnData> load_own_data(store::RunSpec given, const store::KeySet& keys) {
  auto defaults = inherit_model(given);
  if (!defaults) return fail(defaults.error());
  if (!keys.contains("data.name")) {
    given.data.name = trainers::kind_of_files(given.data.path, !given.model.is_dense());
    defaults->push_back({"data.name", given.data.name});
  }
  if (std::string schema = schema_of_earlier_version(given); !schema.empty()) {
    // Without the schema in the spec, further hosts need a copy of the prepared data.
    if (schema.size() <= kMaxSchemaBytes) defaults->push_back({"data.schema", schema});
    given.data.schema = std::move(schema);
  }
  const auto prepared = prepare_with_progress(given);
  if (!prepared) return fail(prepared.error());
  // A resumed run has the options of its first start, which may have read the original files.
  if (given.run.resume.empty()) {
    const auto* schema =
        trainers::is_prepared(given.data.path) ? &prepared->manifest.schema : nullptr;
    if (auto ok = check_options_apply(given.data, schema); !ok) return fail(ok.error());
  }
  std::ranges::copy(training_defaults(given, keys, prepared->manifest),
                    std::back_inserter(*defaults));
  return OwnData{prepared->folder.string(), std::move(*defaults)};
}

Result<trainers::Manifest> partition_own_data(store::RunSpec given,
                                              const trainers::Partitioning& partitioning,
                                              const std::string& folder) {
  if (const auto inherited = inherit_model(given); !inherited) return fail(inherited.error());
  if (auto ok = check_options_apply(given.data, nullptr); !ok) return fail(ok.error());
  ProgressBar bar;
  return trainers::partition(given, partitioning, folder,
                             std::bind_front(&ProgressBar::show, &bar));
}

Result<trainers::PreparedData> prepare_with_progress(const store::RunSpec& spec) {
  ProgressBar bar;
  return trainers::prepare(spec, std::bind_front(&ProgressBar::show, &bar));
}

std::vector<std::string> preparation_report(const store::RunSpec::Data& data,
                                            const trainers::Manifest& manifest) {
  constexpr std::size_t kMaxGroups = 20;
  constexpr std::size_t kListWidth = 24;
  constexpr std::size_t kWarningWidth = 400;  // A warning names many columns or files.
  const std::string sample = manifest.schema.image ? "image" : "row";
  std::string text = cat(counted(manifest.training_set().rows, "training " + sample), ", ",
                         counted(manifest.validation.rows, "validation " + sample));
  const bool has_split = data.validation_path.empty() && !trainers::is_prepared(data.path);
  if (has_split && !manifest.schema.image && manifest.validation.rows > 0)
    text += cat(" (", split_text(manifest.schema), ")");
  const std::vector<NoteGroup> groups = group_notes(manifest.notes);
  std::vector<std::string> lists;
  std::size_t width = 0;
  for (const NoteGroup& group : std::span(groups).first(std::min(groups.size(), kMaxGroups))) {
    const std::size_t room = group.note->is_warning ? kWarningWidth : kListWidth;
    const std::size_t size = lists.emplace_back(column_list(group.columns, room)).size();
    if (size <= 2 * kListWidth) width = std::max(width, size);
  }
  for (std::size_t i = 0; i < lists.size(); ++i) {
    lists[i].resize(std::max(lists[i].size(), width), ' ');
    text += cat("\n  ", lists[i], "  ", groups[i].note->text);
  }
  if (groups.size() > kMaxGroups) text += "\n  manifest.json in the prepared data lists the rest";
  if (trainers::is_prepared(data.path)) return {text};
  std::error_code error;
  const auto relative = std::filesystem::proximate(data.prepared, error).string();
  const std::string folder = error || relative.starts_with("..") ? data.prepared : relative;
  return {text, cat("the prepared data is in ", folder,
                    ". Later runs reuse it, and you may delete it between runs")};
}

}  // namespace paceline::launch
