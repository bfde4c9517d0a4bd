#include "paceline/store/checkpoint.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cerrno>
#include <cmath>
#include <cstdio>
#include <cstring>
#include <limits>
#include <optional>
#include <set>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/hash.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/spill.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/store/run_folder.h"

namespace paceline {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Tensor, name, shape, kind, saved_as, aliases, group)
}  // namespace paceline
namespace paceline::protocol {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Range, begin, count)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Fact, topic, name, value, numbers, tolerance, is_decisive,
                                   is_editable)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(PolicyState, superstep, behind)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(OptimizerConfig, name, momentum, nesterov,
                                                weight_decay, beta1, beta2, eps, lr_decay,
                                                initial_accumulator_value)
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
namespace {

namespace fs = std::filesystem;
using nlohmann::json;

static_assert(std::endian::native == std::endian::little, "the file is little-endian");

constexpr std::string_view kModel = kCheckpointParts[0];
constexpr std::string_view kState = kCheckpointParts[1];
constexpr std::string_view kRun = kCheckpointParts[2];
constexpr std::string_view kNew = ".new";  // Suffix of a file while it is being written.
constexpr std::string_view kHalf = ".safetensors.new";
constexpr std::string_view kUpdate = "update-";
constexpr std::size_t kDigits = 9;  // Minimum length of the version after kUpdate.
constexpr std::string_view kAdopted = "from-";

constexpr const char* kManifestKey = "manifest";  // in the metadata of write_weights()
constexpr const char* kChecksumKey = "sha256";
constexpr const char* kFormatKey = "format";  // in both kinds of manifest

// ---- the types of saved values ----

template <typename T>
void put(float value, char* to) {
  T number{};
  if constexpr (std::is_integral_v<T>) {
    constexpr T kMin = std::numeric_limits<T>::min();
    constexpr T kMax = std::numeric_limits<T>::max();
    const auto rounded = std::nearbyint(static_cast<double>(value));
    number = rounded <= static_cast<double>(kMin)   ? kMin
             : rounded >= static_cast<double>(kMax) ? kMax
                                                    : static_cast<T>(rounded);
  } else {
    number = static_cast<T>(value);
  }
  std::memcpy(to, &number, sizeof number);
}

// Writes the upper half of a float32, rounded to nearest with ties to even.
void put_bfloat16(float value, char* to) {
  std::uint32_t bits = std::bit_cast<std::uint32_t>(value);
  if (!std::isnan(value)) bits += 0x7fff + (bits >> 16 & 1);
  const auto half = static_cast<std::uint16_t>(bits >> 16);
  std::memcpy(to, &half, sizeof half);
}

template <typename T>
float get(const std::byte* from) {
  T number{};
  std::memcpy(&number, from, sizeof number);
  return static_cast<float>(number);
}

float get_bfloat16(const std::byte* from) {
  std::uint16_t half = 0;
  std::memcpy(&half, from, sizeof half);
  return std::bit_cast<float>(std::uint32_t{half} << 16U);
}

struct Type {
  std::string_view name;
  std::size_t bytes = 0;
  void (*put)(float value, char* to) = nullptr;
  float (*get)(const std::byte* from) = nullptr;
};
constexpr Type kTypes[] = {
    {"F32", 4, put<float>, get<float>},
    {"F64", 8, put<double>, get<double>},
    {"F16", 2, put<_Float16>, get<_Float16>},
    {"BF16", 2, put_bfloat16, get_bfloat16},
    {"I64", 8, put<std::int64_t>, get<std::int64_t>},
    {"I32", 4, put<std::int32_t>, get<std::int32_t>},
    {"I16", 2, put<std::int16_t>, get<std::int16_t>},
    {"I8", 1, put<std::int8_t>, get<std::int8_t>},
    {"U8", 1, put<std::uint8_t>, get<std::uint8_t>},
    {"BOOL", 1, put<bool>, get<std::uint8_t>},
};
constexpr const Type& kFloat = kTypes[0];
const Type* find_type(std::string_view name) {
  const auto* found = std::ranges::find(kTypes, name, &Type::name);
  return found == std::end(kTypes) ? nullptr : found;
}

// ---- writing ----

// A Writer counts and hashes the bytes that it writes.
class Writer {
 public:
  explicit Writer(fs::path path) : path_(std::move(path)) {
    std::remove(fresh().c_str());  // A resumed run may have adopted a link of this name.
    file_ = std::fopen(fresh().c_str(), "wbxe");
  }
  ~Writer() {
    if (file_ != nullptr) std::fclose(file_);
    std::error_code error;
    if (!is_in_place_) fs::remove(fresh(), error);
  }
  Writer(const Writer&) = delete;
  Writer& operator=(const Writer&) = delete;

  void write(std::span<const std::byte> bytes) {
    if (file_ == nullptr) return;
    std::fwrite(bytes.data(), 1, bytes.size(), file_);
    hash_.update(bytes);
    size_ += bytes.size();
  }
  void write(std::string_view text) { write(std::as_bytes(std::span(text))); }

  Status put_in_place() {
    bool done = file_ != nullptr && std::fflush(file_) == 0 && std::ferror(file_) == 0 &&
                os::sync_to_disk(file_);
    if (file_ != nullptr) done = std::fclose(std::exchange(file_, nullptr)) == 0 && done;
    is_in_place_ = done && std::rename(fresh().c_str(), path_.c_str()) == 0;
    if (is_in_place_) return {};
    return fail(Code::Refused, cat("the model cannot be written: ", std::strerror(errno)),
                "check the free disk space and the folder's permissions", path_.string());
  }
  json description() { return {{"bytes", size_}, {"sha256", hash_.hex()}}; }

 private:
  std::string fresh() const { return cat(path_.string(), kNew); }

  fs::path path_;
  std::FILE* file_ = nullptr;
  Sha256 hash_;
  std::uint64_t size_ = 0;
  bool is_in_place_ = false;
};

// An Entry describes one tensor of a file.
struct Entry {
  std::string name;
  const Type* type = nullptr;
  std::vector<std::uint64_t> shape;
  std::size_t vector = 0;  // Index of a vector of the shards. Vector 0 holds the parameters.
  std::size_t begin = 0;   // Offset of the tensor in that vector.
  std::size_t size = 0;    // Number of elements.
  Payload bytes;           // If set, replaces the vector.
};

using Sink = std::function<void(std::span<const std::byte>)>;

// Converts a piece at a time, because a model may fill half of the memory.
void write_numbers(const Sink& write, const Type& type, std::span<const float> values) {
  if (&type == &kFloat) return write(std::as_bytes(values));
  std::vector<char> piece(type.bytes * 4096);
  while (!values.empty()) {
    const auto some = values.first(std::min<std::size_t>(values.size(), 4096));
    char* to = piece.data();
    for (const float value : some) {
      type.put(value, to);
      to += type.bytes;
    }
    write(std::as_bytes(std::span(piece).first(type.bytes * some.size())));
    values = values.subspan(some.size());
  }
}

void write_entry(const Sink& write, const Entry& entry, const core::Checkpoint& checkpoint) {
  if (entry.bytes) return read_in_slices(entry.bytes, write);
  checkpoint.read(entry.vector, entry.begin, entry.size, [&](std::span<const float> values) {
    write_numbers(write, *entry.type, values);
  });
}

// Writes the file, and returns its size and checksum. Wide types come first, so that all tensors
// are aligned, as in the safetensors library.
Result<json> write_entries(const fs::path& path, std::vector<Entry> entries,
                           const core::Checkpoint& checkpoint,
                           const std::map<std::string, std::string>& metadata) {
  std::ranges::stable_sort(entries, std::greater<>(), [](const Entry& e) { return e.type->bytes; });
  nlohmann::ordered_json header;
  if (!metadata.empty()) header["__metadata__"] = metadata;
  std::uint64_t begin = 0;
  for (const Entry& entry : entries) {
    const std::uint64_t end = begin + entry.size * entry.type->bytes;
    header[entry.name] = {
        {"dtype", entry.type->name}, {"shape", entry.shape}, {"data_offsets", {begin, end}}};
    begin = end;
  }
  // Names and `inputs` come from the user, and may not be UTF-8.
  std::string text = header.dump(-1, ' ', false, json::error_handler_t::replace);
  text.append((8 - text.size() % 8) % 8, ' ');  // The padding aligns the tensors.
  const std::uint64_t length = text.size();
  Writer file(path);
  file.write(std::as_bytes(std::span(&length, 1)));
  file.write(text);
  const Sink write = [&](std::span<const std::byte> bytes) { file.write(bytes); };
  for (const Entry& entry : entries) write_entry(write, entry, checkpoint);
  if (const Status written = file.put_in_place(); !written) return fail(written.error());
  return file.description();
}

struct Entries {
  std::vector<Entry> model;
  std::vector<Entry> state;
};
Result<Entries> entries_of(const core::Checkpoint& checkpoint) {
  Entries entries;
  std::size_t at = 0;
  for (const Tensor& tensor : checkpoint.tensors) {
    const Type* type = find_type(tensor.saved_as);
    if (type == nullptr) {
      return fail(Code::InvalidArgument,
                  cat(tensor.name, " cannot be saved as \"", tensor.saved_as, "\""));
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
    if (type != &kFloat) {  // The servers go on with the exact float32 values.
      entry.name = cat("exact.", tensor.name);
      entry.type = &kFloat;
      entries.state.push_back(std::move(entry));
    }
    at += tensor.size();
  }
  std::size_t have = 0;
  for (const core::Checkpoint::Shard& shard : checkpoint.shards) have += shard.parameters().size();
  if (have != at) {
    return fail(Code::InvalidArgument, cat("expected ", at, " values for the model, got ", have));
  }
  for (std::size_t v = 1; have > 0 && v < checkpoint.shards.front().vectors(); ++v) {
    entries.state.push_back({cat("optimizer.", v), &kFloat, {at}, v, 0, at, nullptr});
  }
  if (checkpoint.optimizer) {
    const std::size_t size = checkpoint.optimizer->bytes().size();
    entries.state.push_back({"worker", find_type("U8"), {size}, 0, 0, size, checkpoint.optimizer});
  }
  return entries;
}

void describe_model(std::map<std::string, std::string>& metadata,
                    const core::Checkpoint& checkpoint, std::string_view unit) {
  metadata["inputs"] = checkpoint.inputs;
  metadata["version"] = cat(checkpoint.version);
  metadata[std::string(unit)] = cat(checkpoint.in_units(checkpoint.samples));
}

// ---- reading ----

Result<SavedModel> parse_model(const std::string& path, Payload file) {
  SavedModel model{.tensors = {}, .file = std::move(file)};
  const auto damaged = fail(Code::Corruption, "invalid or truncated safetensors file", {}, path);
  const std::span<const std::byte> bytes = model.file->bytes();
  std::uint64_t length = 0;
  if (bytes.size() < sizeof length) return damaged;
  std::memcpy(&length, bytes.data(), sizeof length);
  if (length > bytes.size() - sizeof length) return damaged;
  const auto numbers = bytes.subspan(sizeof length + length);
  const std::string_view text(reinterpret_cast<const char*>(bytes.data()) + sizeof length, length);
  JsonLimits limits = kLocalJson;
  limits.keys = limits.values;  // Each tensor is a key, and `json` finds a key in logarithmic time.
  const auto header = parse_json<json>(text, limits);
  if (!header) return damaged;
  try {
    for (const auto& [name, entry] : header->items()) {
      if (name == "__metadata__") {
        entry.get_to(model.metadata);
        continue;
      }
      const auto offsets = entry.at("data_offsets").get<std::array<std::size_t, 2>>();
      if (offsets[0] > offsets[1] || offsets[1] > numbers.size()) return damaged;
      model.tensors[name] = {.type = entry.at("dtype"),
                             .shape = entry.at("shape"),
                             .bytes = numbers.subspan(offsets[0], offsets[1] - offsets[0])};
    }
  } catch (const json::exception&) {
    return damaged;
  }
  return model;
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

Status check_format(const json& manifest, const fs::path& file) {
  const auto format = manifest.find(kFormatKey);
  const bool has_number = format != manifest.end() && format->is_number_unsigned();
  if (has_number && *format == kCheckpointFormat) return {};
  return fail(Code::InvalidArgument,
              cat("this checkpoint has ",
                  has_number ? cat("format ", format->get<std::uint64_t>()) : "no format number",
                  ", but this version of Paceline reads only format ", kCheckpointFormat),
              "use the version of Paceline that wrote it, or start a new run. A script can load "
              "the weights with safetensors",
              file.string());
}

// A Manifest holds the file NAME.json.
struct Manifest {
  core::Checkpoint checkpoint;  // Without the tensors' values.
  struct File {
    std::uint64_t bytes = 0;
    std::string sha256;
  };
  std::map<std::string_view, File> files = {};  // By suffix.
};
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
    if (const Status known = check_format(all, path); !known) return fail(known.error());
    Manifest manifest{all.at("run")};
    for (const std::string_view part : {kModel, kState}) {
      const json& file = all.at("files").at(part);
      manifest.files[part] = {file.at("bytes"), file.at("sha256")};
    }
    return is_sound(manifest.checkpoint) ? Result<Manifest>(std::move(manifest)) : damaged;
  } catch (const json::exception&) {
    return damaged;
  }
}

Result<SavedModel> read_checked(const fs::path& path, const Manifest::File& written) {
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

Payload bytes_of(const SavedModel& model, const SavedModel::Entry& entry) {
  const auto offset = static_cast<std::size_t>(entry.bytes.data() - model.file->bytes().data());
  return slice(model.file, offset, entry.bytes.size());
}

// The result's payloads map files of their own, so the checkpoint may be removed while they exist.
Result<core::Checkpoint> read_checkpoint(const fs::path& manifest_path) {
  auto manifest = read_manifest(manifest_path);
  if (!manifest) return fail(manifest.error());
  core::Checkpoint& checkpoint = manifest->checkpoint;
  const std::string name = fs::path(manifest_path).replace_extension().string();
  const auto open = [&](std::string_view which) {
    return read_checked(cat(name, which), manifest->files.at(which));
  };
  const auto model = open(kModel);
  if (!model) return fail(model.error());
  const auto state = open(kState);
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
  const auto take_all = [&] {
    for (const Tensor& tensor : checkpoint.tensors) {
      const std::string exact = cat("exact.", tensor.name);
      const bool is_taken = state->tensors.contains(exact)
                                ? take(*state, exact, tensor.size())
                                : take(*model, tensor.name, tensor.size());
      if (!is_taken) return false;
    }
    for (std::size_t v = 1; v < vectors; ++v) {
      if (!take(*state, cat("optimizer.", v), size)) return false;
    }
    return size > 0 && rest == 0;
  };
  if (!take_all()) {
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

// ---- weights without a checkpoint ----

// JSON writes NaN as null.
double number_or_nan(const json& value) {
  return value.is_null() ? std::nan("") : value.get<double>();
}

std::string manifest_of_weights(const core::Checkpoint& model) {
  json manifest = {{kFormatKey, kCheckpointFormat}, {"run", model}};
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

// Returns null unless the file has the tensor, with its type and size.
const SavedModel::Entry* find_entry(const SavedModel& file, const Tensor& tensor) {
  const auto found = file.tensors.find(tensor.name);
  const Type* const type = find_type(tensor.saved_as);
  if (found == file.tensors.end() || type == nullptr) return nullptr;
  const std::size_t bytes = found->second.bytes.size();
  const bool has_size = bytes % type->bytes == 0 && bytes / type->bytes == tensor.size();
  return has_size && found->second.type == type->name ? &found->second : nullptr;
}

void append_as_floats(const Type& type, std::span<const std::byte> bytes, Draft& to) {
  if (&type == &kFloat) return to.append(bytes);
  std::vector<float> values;
  for (; !bytes.empty(); bytes = bytes.subspan(type.bytes))
    values.push_back(type.get(bytes.data()));
  to.append(std::as_bytes(std::span(values)));
}

// ---- the checkpoints of a folder ----

std::string name_of_update(Version version) {
  std::string number = cat(version);
  number.insert(0, kDigits - std::min(number.size(), kDigits), '0');
  return cat(kUpdate, number);
}

std::string_view name_before_adoption(std::string_view name) {
  while (name.starts_with(kAdopted)) name.remove_prefix(kAdopted.size());
  return name;
}

// The prefix keeps the names `final` and `last` free for the new run. It repeats only to tell two
// checkpoints apart, so a name does not grow with each resume.
std::string adopted_name(const std::string& old, std::set<std::string>& taken) {
  if (old.starts_with(kUpdate)) return old;
  std::string name = cat(kAdopted, name_before_adoption(old));
  while (!taken.insert(name).second) name = cat(kAdopted, name);
  return name;
}

Status link_or_copy(const fs::path& from, const fs::path& to) {
  if (auto ok = os::check_no_special_file(from); !ok) return ok;
  std::error_code error;
  fs::create_hard_link(from, to, error);
  if (error) fs::copy_file(from, to, error);
  if (!error) return {};
  return fail(Code::Refused, cat("the checkpoint cannot be copied: ", error.message()),
              "check the free disk space", to.string());
}

// Says whether write_checkpoint() or adopt_checkpoints() gives this name to a checkpoint.
bool is_own_name(std::string_view name) {
  if (name.starts_with(kUpdate)) {
    name.remove_prefix(kUpdate.size());
    return name.size() >= kDigits && name.find_first_not_of("0123456789") == name.npos;
  }
  name = name_before_adoption(name);
  return name == "final" || name == "last";
}

// Returns NAME for each NAME.safetensors, also if it is only half written.
Result<std::set<std::string>> list_models(const fs::path& folder) {
  const auto files = list_folder(folder);
  if (!files) return fail(files.error());
  std::set<std::string> names;
  for (const fs::path& path : *files) {
    const fs::path file = path.extension() == kNew ? path.stem() : path.filename();
    if (file.extension() == kModel) names.insert(file.stem());
  }
  return names;
}

struct Listed {
  std::string name;
  std::optional<Version> version;  // Empty if `problem` keeps the checkpoint from being read.
  core::SavedProgress progress;
  bool is_finished = true;
  Error problem;
  fs::path folder;

  bool has_other_format() const { return !version && problem.code == Code::InvalidArgument; }
  auto rank() const { return std::tuple(!version, progress.weights, progress.optimizer, version); }
  Result<core::Checkpoint> read() const {
    return version ? read_checkpoint(folder / cat(name, kRun)) : fail(problem);
  }
};
// Lists the checkpoints with a problem first, and then the others by falling progress. Versions do
// not order them, because a folder may hold checkpoints of a dropped run.
Result<std::vector<Listed>> list_checkpoints(const fs::path& folder) {
  const auto names = list_models(folder);
  if (!names) return fail(names.error());
  std::vector<Listed> all;
  for (const std::string& name : *names) {
    Listed listed{.name = name, .folder = folder};
    if (const auto manifest = read_manifest(folder / cat(name, kRun))) {
      listed.version = manifest->checkpoint.version;
      listed.progress = manifest->checkpoint.saved_progress();
    } else if (manifest.error().code == Code::InvalidArgument) {  // another format
      listed.problem = manifest.error();
    } else if (!is_own_name(name)) {
      continue;
    } else if (manifest.error().code == Code::NotFound) {
      listed.is_finished = false;
      listed.problem = {
          Code::Corruption, "this checkpoint was not finished", {}, folder / cat(name, kModel)};
    } else if (manifest.error().code == Code::Corruption) {
      listed.problem = manifest.error();
    } else {
      return fail(manifest.error());
    }
    all.push_back(std::move(listed));
  }
  std::ranges::sort(all, std::greater(), [](const Listed& each) {
    return std::pair(each.rank(), std::string_view(each.name));
  });
  return all;
}

// The progress of a checkpoint in another format is unknown, so that one may be the newest. A
// resume therefore refuses the whole folder.
Result<std::vector<Listed>> list_checkpoints_to_resume(const fs::path& folder) {
  auto all = list_checkpoints(folder);
  if (!all) return all;
  const auto other = std::ranges::find_if(*all, &Listed::has_other_format);
  if (other != all->end()) return fail(other->problem);
  return all;
}

// Leaves out what is unreadable or unfinished, because another process may be writing there.
std::vector<Listed> list_whole_checkpoints(std::span<const fs::path> folders) {
  std::vector<Listed> all;
  for (const fs::path& folder : folders) {
    for (const Listed& each : list_checkpoints(folder).value_or(std::vector<Listed>{})) {
      if (each.version) all.push_back(each);
    }
  }
  return all;
}

void take_newest_optimizers(core::Checkpoint& model, std::vector<Listed> others,
                            const std::function<void(const Error&)>& on_damage) {
  std::ranges::stable_sort(others, std::greater(),
                           [](const Listed& each) { return each.progress.optimizer; });
  for (const Listed& each : others) {
    if (each.progress.optimizer <= model.saved_progress().optimizer) return;
    const auto spill = [&](std::size_t size) { return os::make_spilling_draft(each.folder, size); };
    const auto other = each.read();
    other ? core::take_optimizers(model, *other, spill) : on_damage(other.error());
  }
}

}  // namespace

bool forbids_fallback(const Error& error) {
  return error.code == Code::Refused || error.code == Code::InvalidArgument;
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
  json all = {{kFormatKey, kCheckpointFormat},
              {"run", checkpoint},
              {"files", {{kModel, *model}, {kState, *state}}}};
  // The checksum must cover the text as it is read again, and invalid UTF-8 changes on the way.
  auto reread =
      parse_json<json>(all.dump(-1, ' ', false, json::error_handler_t::replace), kLocalJson);
  if (!reread) return fail(reread.error());
  all = std::move(*reread);
  all["sha256"] = sha256_hex(all.dump());
  Writer manifest(folder / cat(name, kRun));
  manifest.write(all.dump(1));
  if (const Status written = manifest.put_in_place(); !written) return fail(written.error());
  os::sync_to_disk(folder);
  return path;
}

Result<std::shared_ptr<const core::Checkpoint>> read_newest_checkpoint(
    std::span<const fs::path> folders, const std::function<void(const Error&)>& on_damage) {
  Error problem{Code::NotFound, "the run has no checkpoint", "it ended before the first one",
                folders.front().string()};
  auto all = list_checkpoints_to_resume(folders.front());
  if (!all) return fail(all.error());
  for (Listed& other : list_whole_checkpoints(folders.subspan(1))) all->push_back(std::move(other));
  std::ranges::stable_sort(*all, std::greater(), &Listed::rank);
  for (auto each = all->begin(); each != all->end(); ++each) {
    auto checkpoint = each->read();
    if (checkpoint) {
      take_newest_optimizers(*checkpoint, {each + 1, all->end()}, on_damage);
      return std::make_shared<const core::Checkpoint>(std::move(*checkpoint));
    }
    if (each->folder == folders.front()) problem = checkpoint.error();
    if (problem.code == Code::Refused) break;
    on_damage(checkpoint.error());
  }
  return fail(std::move(problem));
}

std::string newest_checkpoint(const fs::path& folder) {
  for (const Listed& each : list_checkpoints(folder).value_or(std::vector<Listed>{})) {
    if (each.version) return each.name;
  }
  return {};
}

Result<std::uint64_t> newest_progress(const fs::path& folder) {
  const auto all = list_checkpoints_to_resume(folder);
  if (!all) return fail(all.error());
  Error problem{Code::NotFound, "the run has no checkpoint"};
  for (const Listed& each : *all) {
    if (each.version) return each.progress.weights;
    if (each.is_finished) problem = each.problem;
  }
  return fail(std::move(problem));
}

std::vector<fs::path> model_folders(std::span<const RunFolder> runs) {
  std::vector<fs::path> folders;
  for (const RunFolder& run : runs)
    folders.insert(folders.end(), {run.checkpoints(), run.cached_model()});
  return folders;
}

std::vector<fs::path> model_folders(const RunFolder& run) {
  return model_folders(folders_of_run(run).value_or(std::vector{run}));
}

NewestCheckpoint find_newest_checkpoint(std::span<const fs::path> folders, core::ModelPart part) {
  NewestCheckpoint newest;
  for (const Listed& each : list_whole_checkpoints(folders)) {
    if (each.progress.of(part) > newest.progress.of(part))
      newest = {each.folder, each.name, each.progress};
  }
  return newest;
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

Result<core::SavedProgress> move_checkpoint(const fs::path& folder, const std::string& name,
                                            const fs::path& to) {
  const auto checkpoint = verify_checkpoint(folder, name);
  if (!checkpoint) return fail(checkpoint.error());
  for (const std::string_view part : kCheckpointParts) {
    const fs::path file = folder / cat(name, part);
    std::error_code error;
    os::sync_to_disk(file);
    fs::rename(file, to / cat(name_of_update(checkpoint->version), part), error);
    if (error) {
      return fail(Code::Refused, cat("the checkpoint cannot be moved: ", error.message()),
                  "check the folder's permissions", to.string());
    }
  }
  os::sync_to_disk(to);
  return checkpoint->saved_progress();
}

Status adopt_checkpoints(const fs::path& from, const fs::path& to) {
  constexpr std::size_t kMax = 2;  // The second one serves if the first is damaged.
  std::size_t adopted = 0;
  std::set<std::string> names;
  const auto all = list_checkpoints_to_resume(from);
  if (!all) return fail(all.error());
  for (const Listed& each : *all) {
    if (adopted == kMax) break;
    if (each.version) ++adopted;
    const std::string name = adopted_name(each.name, names);
    for (const std::string_view part : {kModel, kState, kRun, kHalf}) {
      const fs::path old = from / cat(each.name, part);
      const fs::path fresh = to / cat(name, part);
      if (is_missing(old)) continue;
      if (Status copied = link_or_copy(old, fresh); !copied) return copied;
    }
  }
  return {};
}

Result<fs::path> adopt_cached_model(const fs::path& cached, const fs::path& to,
                                    std::string_view unit) {
  if (is_missing(cached)) return fs::path();
  const auto model = read_newest_checkpoint(std::vector{to, cached}, [](const Error&) {});
  if (!model && model.error().code == Code::NotFound) return fs::path();
  if (!model) return fail(model.error());
  const bool is_newer = fs::path((*model)->file).parent_path() == cached;
  Result<fs::path> written = fs::path();
  if (is_newer) written = write_checkpoint(to, {core::Save::When::Running, **model}, unit);
  std::error_code error;
  if (written) fs::remove_all(cached, error);
  return written;
}

void remove_old_checkpoints(const fs::path& folder, std::size_t keep, const std::string& name) {
  std::error_code error;
  std::size_t kept = 0;
  for (const Listed& each : list_checkpoints(folder).value_or(std::vector<Listed>{})) {
    if (!is_own_name(each.name)) continue;
    const bool stays = each.is_finished && (!each.version || kept++ < keep || each.name == name);
    // The manifest goes first, so no partial checkpoint looks whole.
    for (const std::string_view part : {kRun, kState, kModel}) {
      fs::remove(folder / cat(each.name, part, kNew), error);
      if (!stays) fs::remove(folder / cat(each.name, part), error);
    }
  }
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
  const auto parsed = parse_json<json>(manifest, kLocalJson);
  if (!parsed) return damaged;
  if (const Status known = check_format(*parsed, file); !known) return fail(known.error());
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
      append_as_floats(*find_type(entry->type), bytes, *values);
    });
  }
  if (hash.hex() != saved->metadata[kChecksumKey]) return damaged;
  model->shards = {{size, values->finish()}};
  model->file = file.string();
  return std::make_shared<const core::Checkpoint>(std::move(*model));
}

Result<std::shared_ptr<const core::Checkpoint>> read_best_model(
    const RunFolder& run, const std::function<void(const Error&)>& on_damage) {
  std::shared_ptr<const core::Checkpoint> best;
  for (const RunFolder& host : folders_of_run(run).value_or(std::vector{run})) {
    const auto model = read_weights(host.best_model());
    if (!model) {
      const Error& error = model.error();
      if (forbids_fallback(error) && host.path == run.path) return model;
      if (error.code != Code::NotFound) on_damage(error);
      continue;
    }
    const std::optional<core::EvaluationStats>& scores = (*model)->evaluation;
    if (!scores || !scores->loss) continue;
    if (!best || scores->loss < best->evaluation->loss) best = *model;
  }
  if (best) return best;
  return fail(Code::NotFound, "the run has no best model", {}, run.path.string());
}

BestModelFile find_best_model(const RunFolder& run) {
  BestModelFile best;
  for (const RunFolder& host : folders_of_run(run).value_or(std::vector{run})) {
    auto saved = read_model(host.best_model().string());
    if (!saved) continue;
    const auto model =
        parse_manifest_of_weights(parse_json_or_null(saved->metadata[kManifestKey], kLocalJson));
    const auto loss = model && model->evaluation ? model->evaluation->loss : std::nullopt;
    if (loss && (!best.loss || loss < best.loss)) best = {host.best_model(), loss};
  }
  return best;
}

Result<double> move_best_model(const fs::path& file, const RunFolder& run) {
  const auto model = read_weights(file);
  if (!model) return fail(model.error());
  const std::optional<core::EvaluationStats>& scores = (*model)->evaluation;
  if (!scores || !scores->loss) return fail(Code::Corruption, "the best model has no test loss");
  const auto present = read_best_model(run, [](const Error&) {});
  if (!present && forbids_fallback(present.error())) return fail(present.error());
  if (present && (*present)->evaluation->loss <= scores->loss) return *(*present)->evaluation->loss;
  std::error_code error;
  os::sync_to_disk(file);
  fs::rename(file, run.best_model(), error);
  if (error) {
    return fail(Code::Refused, cat("the best model cannot be moved: ", error.message()),
                "check the folder's permissions", run.checkpoints().string());
  }
  os::sync_to_disk(run.checkpoints());
  return *scores->loss;
}

Result<std::shared_ptr<const core::Checkpoint>> read_trained_model(
    const RunFolder& run, const std::function<void(const Error&)>& on_damage) {
  auto best = read_best_model(run, on_damage);
  if (best || best.error().code != Code::NotFound) return best;
  const fs::path newest = find_newest_checkpoint(model_folders(run)).folder;
  return read_newest_checkpoint(newest.empty() ? run.checkpoints() : newest, on_damage);
}

// A link is safe, because a new best model replaces the name and leaves the old file alone.
Status adopt_best_model(const RunFolder& from, const RunFolder& to,
                        const std::function<void(const Error&)>& on_damage) {
  const auto best = read_best_model(from, on_damage);
  if (!best) return best.error().code == Code::NotFound ? Status{} : fail(best.error());
  return link_or_copy((*best)->file, to.best_model());
}

Result<SavedModel> read_model(const std::string& path) {
  auto file = os::map_file(path);
  return file ? parse_model(path, std::move(*file)) : fail(file.error());
}

}  // namespace paceline::store
