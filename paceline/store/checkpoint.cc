// Writes and reads one checkpoint, or one file of weights.

#include <algorithm>
#include <cmath>

#include <nlohmann/json.hpp>

#include "paceline/base/hash.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/optim/traits.h"
#include "paceline/os/file.h"
#include "paceline/os/spill.h"
#include "paceline/store/checkpoint_format.h"
#include "paceline/store/checkpoint_migrations.h"

namespace paceline {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Tensor, name, shape, kind, saved_as, aliases, group)

// Each checkpoint has the first eight options. It has a later one only if that is set.
static void to_json(nlohmann::json& out, const OptimizerConfig& config) {
  int place = 0;
  out = {{"name", config.name}};
  for (const optim::Option& option : optim::all_options()) {
    if (++place > 8 && option.value_in(config) == option.value_in({})) continue;
    std::visit([&](auto member) { out[std::string(option.name())] = config.*member; },
               option.member);
  }
}

static void from_json(const nlohmann::json& in, OptimizerConfig& config) {
  in.at("name").get_to(config.name);
  for (const optim::Option& option : optim::all_options()) {
    if (const auto found = in.find(std::string(option.name())); found != in.end())
      std::visit([&](auto member) { found->get_to(config.*member); }, option.member);
  }
}
}  // namespace paceline
namespace paceline::protocol {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Range, begin, count)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Fact, topic, name, value, numbers, tolerance, is_decisive,
                                   is_editable)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(PolicyState, superstep, behind)
}  // namespace paceline::protocol
namespace paceline::core {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Difference, kind, text)
// This leaves out the tensors' values.
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Checkpoint, version, samples, samples_skipped,
                                                settled, seed, dataset_size, inputs, start, tensors,
                                                optimizer_configs, scalars, policy, policy_state,
                                                facts, edits, optimizer_lag)
}  // namespace paceline::core

namespace paceline::store {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(FileDigest, bytes, sha256)

namespace {

namespace fs = std::filesystem;
using nlohmann::json;

constexpr const char* kManifestKey = "manifest";  // in the metadata of write_weights()
constexpr const char* kChecksumKey = "sha256";
constexpr const char* kFormatKey = StoredFormat<json>::kKey;

struct Entries {
  std::vector<Entry> model;
  std::vector<Entry> state;
};
Result<Entries> entries_of(const core::Checkpoint& checkpoint) {
  const Dtype* const float32 = find_dtype("F32");
  Entries entries;
  std::size_t at = 0;
  for (const Tensor& tensor : checkpoint.tensors) {
    const Dtype* type = find_dtype(tensor.saved_as);
    if (type == nullptr) {
      return invalid(cat(tensor.name, " cannot be saved as \"", tensor.saved_as, "\""));
    }
    Entry entry{.name = tensor.name,
                .type = type,
                .shape = tensor.shape,
                .begin = at,
                .size = tensor.size()};
    entries.model.push_back(entry);
    for (const std::string& alias : tensor.aliases) {
      entries.model.push_back(entry);
      entries.model.back().name = alias;
    }
    if (type != float32) {  // The servers go on with the exact float32 values.
      entry.name = cat("exact.", tensor.name);
      entry.type = float32;
      entries.state.push_back(std::move(entry));
    }
    at += tensor.size();
  }
  std::size_t have = 0;
  for (const core::Checkpoint::Shard& shard : checkpoint.shards) have += shard.parameters().size();
  if (have != at) {
    return invalid(cat("expected ", at, " values for the model, got ", have));
  }
  for (std::size_t v = 1; have > 0 && v < checkpoint.shards.front().vectors(); ++v) {
    entries.state.push_back({cat("optimizer.", v), float32, {at}, v, 0, at, nullptr});
  }
  if (checkpoint.optimizer) {
    const std::size_t size = checkpoint.optimizer->bytes().size();
    entries.state.push_back({"worker", find_dtype("U8"), {size}, 0, 0, size, checkpoint.optimizer});
  }
  return entries;
}

void describe_model(std::map<std::string, std::string>& metadata,
                    const core::Checkpoint& checkpoint, std::string_view unit) {
  metadata["inputs"] = checkpoint.inputs;
  metadata["version"] = cat(checkpoint.version);
  metadata[std::string(unit)] = cat(checkpoint.in_units(checkpoint.samples));
}

bool is_sound(const core::Checkpoint& checkpoint) {
  constexpr std::uint64_t kMax = std::uint64_t{1} << 62U;
  std::uint64_t end = 0;
  std::uint64_t settled = 0;
  for (const protocol::Range& range : checkpoint.settled) {
    if (range.begin < end || range.count == 0 || range.begin > kMax || range.count > kMax) {
      return false;
    }
    end = range.begin + range.count;
    settled += range.count;
  }
  return checkpoint.samples <= settled && checkpoint.samples_skipped <= settled &&
         checkpoint.samples + checkpoint.samples_skipped == settled &&
         checkpoint.optimizer_lag <= checkpoint.samples && checkpoint.dataset_size > 0 &&
         checkpoint.policy_state.behind >= 0;
}

Status migrate_manifest(json& manifest, const fs::path& file) {
  const Status migrated = checkpoint_format().migrate(manifest);
  if (migrated) return {};
  return fail(migrated.error().code, migrated.error().what,
              "use the version of Paceline that wrote it, or start a new run. A script can load "
              "the weights with safetensors",
              file.string());
}

Result<SavedModel> read_checked(const fs::path& path, const FileDigest& written) {
  auto file = os::map_file(path.string());
  if (!file) return fail(file.error());
  Sha256 hash;
  if (size_of(*file) == written.bytes)
    read_in_slices(*file, [&](std::span<const std::byte> bytes) { hash.update(bytes); });
  if (size_of(*file) != written.bytes || hash.hex() != written.sha256) {
    return fail(Code::Corruption, "this file has changed since it was written", {}, path.string());
  }
  return parse_model(path.string(), std::move(*file));
}

// JSON writes NaN as null.
double number_or_nan(const json& value) {
  return value.is_null() ? std::nan("") : value.get<double>();
}

std::string manifest_of_weights(const core::Checkpoint& model) {
  json manifest = {{kFormatKey, checkpoint_format().current()}, {"run", model}};
  if (const auto& scores = model.evaluation) {
    manifest["evaluation"] = {{"accuracy", scores->accuracy ? json(*scores->accuracy) : json()},
                              {"loss", scores->loss ? json(*scores->loss) : json()},
                              {"recall", scores->recall}};
  }
  return manifest.dump(-1, ' ', false, json::error_handler_t::replace);
}

// Returns the model without its values, or nothing if the manifest is invalid.
std::optional<core::Checkpoint> parse_manifest_of_weights(const json& manifest) {
  try {
    core::Checkpoint model = manifest.at("run");
    if (!manifest.contains("evaluation")) return model;
    const json& saved = manifest.at("evaluation");
    core::EvaluationStats scores{.version = model.version, .samples = model.samples};
    if (!saved.at("accuracy").is_null()) scores.accuracy = saved.at("accuracy").get<double>();
    if (!saved.at("loss").is_null()) scores.loss = saved.at("loss").get<double>();
    for (const json& recall : saved.at("recall")) scores.recall.push_back(number_or_nan(recall));
    model.evaluation = std::move(scores);
    return model;
  } catch (const json::exception&) {
    return std::nullopt;
  }
}

}  // namespace

std::string name_of_update(Version version) {
  std::string number = cat(version);
  number.insert(0, kDigits - std::min(number.size(), kDigits), '0');
  return cat(kUpdate, number);
}

Result<fs::path> write_checkpoint(const fs::path& folder, const core::Save& save,
                                  std::string_view unit,
                                  std::map<std::string, std::string> metadata) {
  const core::Checkpoint& checkpoint = save.checkpoint;
  auto entries = entries_of(checkpoint);
  if (!entries) return fail(entries.error());
  describe_model(metadata, checkpoint, unit);
  const std::string name = save.when == core::Save::When::Complete ? "final"
                           : save.when == core::Save::When::Stopped
                               ? "last"
                               : name_of_update(checkpoint.version);
  const fs::path path = folder / cat(name, kModel);
  const auto model = write_entries(path, std::move(entries->model), checkpoint, metadata);
  if (!model) return fail(model.error());
  const auto state =
      write_entries(folder / cat(name, kState), std::move(entries->state), checkpoint, {});
  if (!state) return fail(state.error());
  json all = {{kFormatKey, checkpoint_format().current()},
              {"run", checkpoint},
              {"files", {{kModel, *model}, {kState, *state}}}};
  // The checksum must cover the text as it is read again, and invalid UTF-8 changes on the way.
  auto reread =
      parse_json<json>(all.dump(-1, ' ', false, json::error_handler_t::replace), kLocalJson);
  if (!reread) return fail(reread.error());
  all = std::move(*reread);
  all["sha256"] = sha256_hex(all.dump());
  const auto written = write_durably(folder / cat(name, kRun), [&](const Sink& write) {
    const std::string text = all.dump(1);
    write(std::as_bytes(std::span(text)));
  });
  if (!written) return fail(written.error());
  os::sync_to_disk(folder);
  return path;
}

Result<Manifest> read_manifest(const fs::path& path) {
  const auto text = read_file(path);
  if (!text) return fail(text.error());
  const auto damaged = fail(Code::Corruption, "this checkpoint is damaged", {}, path.string());
  auto parsed = parse_json<json>(*text, kLocalJson);
  if (!parsed) return damaged;
  try {
    json& all = *parsed;
    const std::string sum = all.at("sha256");
    all.erase("sha256");
    if (sha256_hex(all.dump()) != sum) return damaged;
    if (auto ok = migrate_manifest(all, path); !ok) return fail(ok.error());
    Manifest manifest{all.at("run")};
    for (const std::string_view part : {kModel, kState})
      all.at("files").at(part).get_to(manifest.files[part]);
    return is_sound(manifest.checkpoint) ? Result<Manifest>(std::move(manifest)) : damaged;
  } catch (const json::exception&) {
    return damaged;
  }
}

Result<core::Checkpoint> read_checkpoint(const fs::path& manifest_path) {
  auto manifest = read_manifest(manifest_path);
  if (!manifest) return fail(manifest.error());
  core::Checkpoint& checkpoint = manifest->checkpoint;
  const std::string name = fs::path(manifest_path).replace_extension().string();
  const auto model = read_checked(cat(name, kModel), manifest->files.at(kModel));
  if (!model) return fail(model.error());
  const auto state = read_checked(cat(name, kState), manifest->files.at(kState));
  if (!state) return fail(state.error());

  std::size_t size = float_count(checkpoint.tensors);
  std::size_t vectors = 1;
  while (state->tensors.contains(cat("optimizer.", vectors))) ++vectors;
  if (size > model->file->bytes().size() + state->file->bytes().size()) size = 0;
  std::size_t rest = vectors * size * sizeof(float);
  const std::string folder = manifest_path.parent_path().string();
  const std::unique_ptr<Draft> numbers = os::make_spilling_draft(folder, rest);
  const auto take = [&](const SavedModel& from, const std::string& entry, std::size_t count) {
    const auto found = from.tensors.find(entry);
    if (found == from.tensors.end() || found->second.type != "F32" ||
        found->second.bytes.size() != count * sizeof(float) || found->second.bytes.size() > rest) {
      return false;
    }
    read_in_slices(bytes_of(from, found->second), [&](auto bytes) { numbers->append(bytes); });
    rest -= found->second.bytes.size();
    return true;
  };
  const auto take_tensor = [&](const Tensor& tensor) {
    const std::string exact = cat("exact.", tensor.name);
    if (state->tensors.contains(exact)) return take(*state, exact, tensor.size());
    return take(*model, tensor.name, tensor.size());
  };
  bool is_whole = size > 0 && std::ranges::all_of(checkpoint.tensors, take_tensor);
  for (std::size_t v = 1; is_whole && v < vectors; ++v)
    is_whole = take(*state, cat("optimizer.", v), size);
  if (!is_whole || rest != 0) {
    return fail(Code::Corruption, "this checkpoint does not hold its model", {},
                manifest_path.string());
  }
  checkpoint.shards = {{size, numbers->finish()}};
  checkpoint.file = cat(name, kModel);
  if (const auto worker = state->tensors.find("worker"); worker != state->tensors.end()) {
    const auto copy = os::make_spilling_draft(folder, worker->second.bytes.size());
    read_in_slices(bytes_of(*state, worker->second), [&](auto bytes) { copy->append(bytes); });
    checkpoint.optimizer = copy->finish();
  }
  return std::move(checkpoint);
}

Result<core::Checkpoint> verify_checkpoint(const fs::path& folder, const std::string& name) {
  auto manifest = read_manifest(folder / cat(name, kRun));
  if (!manifest) return fail(manifest.error());
  for (const std::string_view part : {kModel, kState}) {
    const auto file = read_checked(folder / cat(name, part), manifest->files.at(part));
    if (!file) return fail(file.error());
  }
  return std::move(manifest->checkpoint);
}

// The checksum covers the manifest, and then each tensor once, in the order of the model.
Status write_weights(const fs::path& file, const core::Checkpoint& model, std::string_view unit,
                     std::map<std::string, std::string> metadata) {
  auto entries = entries_of(model);
  if (!entries) return fail(entries.error());
  describe_model(metadata, model, unit);
  const std::string& manifest = metadata[kManifestKey] = manifest_of_weights(model);
  Sha256 hash;
  const Sink add = [&](std::span<const std::byte> bytes) { hash.update(bytes); };
  add(std::as_bytes(std::span(manifest)));
  auto tensor = model.tensors.begin();
  for (const Entry& entry : entries->model) {
    if (tensor == model.tensors.end() || entry.name != tensor->name) continue;  // an alias
    write_entry(add, entry, model);
    ++tensor;
  }
  metadata[kChecksumKey] = hash.hex();
  const auto written = write_entries(file, std::move(entries->model), model, metadata);
  if (!written) return fail(written.error());
  os::sync_to_disk(file.parent_path());
  return {};
}

Result<std::shared_ptr<const core::Checkpoint>> read_weights(const fs::path& file) {
  if (is_missing(file)) return fail(Code::NotFound, "there is no such file", {}, file.string());
  auto saved = read_model(file.string());
  if (!saved) return fail(saved.error());
  const auto damaged =
      fail(Code::Corruption, "this file has changed since it was written", {}, file.string());
  const std::string& manifest = saved->metadata[kManifestKey];
  auto parsed = parse_json<json>(manifest, kLocalJson);
  if (!parsed) return damaged;
  if (auto ok = migrate_manifest(*parsed, file); !ok) return fail(ok.error());
  std::optional<core::Checkpoint> model = parse_manifest_of_weights(*parsed);
  if (!model || model->dataset_size == 0) return damaged;
  const auto is_there = [&](const Tensor& tensor) { return find_entry(*saved, tensor) != nullptr; };
  if (!std::ranges::all_of(model->tensors, is_there)) return damaged;
  const std::uint64_t size = float_count(model->tensors);
  if (size == 0 || size > size_of(saved->file)) return damaged;
  Sha256 hash;
  hash.update(std::as_bytes(std::span(manifest)));
  const auto values = os::make_spilling_draft(file.parent_path().string(), size * sizeof(float));
  for (const Tensor& tensor : model->tensors) {
    const SavedModel::Entry* const entry = find_entry(*saved, tensor);
    read_in_slices(bytes_of(*saved, *entry), [&](std::span<const std::byte> bytes) {
      hash.update(bytes);
      append_as_floats(*find_dtype(entry->type), bytes, *values);
    });
  }
  if (hash.hex() != saved->metadata[kChecksumKey]) return damaged;
  model->shards = {{size, values->finish()}};
  model->file = file.string();
  return std::make_shared<const core::Checkpoint>(std::move(*model));
}

std::optional<double> saved_loss(const fs::path& file) {
  auto saved = read_model(file.string());
  if (!saved) return std::nullopt;
  auto manifest = parse_json<json>(saved->metadata[kManifestKey], kLocalJson);
  if (!manifest || !migrate_manifest(*manifest, file)) return std::nullopt;
  const auto model = parse_manifest_of_weights(*manifest);
  return model && model->evaluation ? model->evaluation->loss : std::nullopt;
}

}  // namespace paceline::store
