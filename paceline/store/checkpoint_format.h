#pragma once

#include "paceline/store/checkpoint.h"

// The layout of a checkpoint's files. Only this module includes this header.
namespace paceline::store {

inline constexpr std::string_view kModel = kCheckpointParts[0];
inline constexpr std::string_view kState = kCheckpointParts[1];
inline constexpr std::string_view kRun = kCheckpointParts[2];
inline constexpr std::string_view kNew = ".new";  // Suffix of a file while it is being written.
inline constexpr std::string_view kUpdate = "update-";
inline constexpr std::size_t kDigits = 9;  // Minimum length of the version after kUpdate.

// ---- safetensors.cc: one file of tensors ----

struct Dtype {
  std::string_view name;
  std::size_t bytes = 0;
  void (*put)(float value, char* to) = nullptr;
  float (*get)(const std::byte* from) = nullptr;
};
const Dtype* find_dtype(std::string_view name);  // Returns null for an unknown name.

// An Entry describes one tensor of a file.
struct Entry {
  std::string name;
  const Dtype* type = nullptr;
  std::vector<std::uint64_t> shape;
  std::size_t vector = 0;  // Index of a vector of the shards. Vector 0 holds the parameters.
  std::size_t begin = 0;   // Offset of the tensor in that vector.
  std::size_t size = 0;    // Number of elements.
  Payload bytes;           // If set, replaces the vector.
};

struct FileDigest {
  std::uint64_t bytes = 0;
  std::string sha256;
};

using Sink = std::function<void(std::span<const std::byte>)>;
void write_entry(const Sink& write, const Entry& entry, const core::Checkpoint& checkpoint);
// Writes a file under the suffix kNew, syncs it to the disk, and renames it.
Result<FileDigest> write_durably(const std::filesystem::path& path,
                                 const std::function<void(const Sink&)>& fill);
Result<FileDigest> write_entries(const std::filesystem::path& path, std::vector<Entry> entries,
                                 const core::Checkpoint& checkpoint,
                                 const std::map<std::string, std::string>& metadata);

Result<SavedModel> parse_model(const std::string& path, Payload file);
Payload bytes_of(const SavedModel& model, const SavedModel::Entry& entry);
// Returns null unless the file has the tensor, with its type and size.
const SavedModel::Entry* find_entry(const SavedModel& file, const Tensor& tensor);
void append_as_floats(const Dtype& type, std::span<const std::byte> bytes, Draft& to);

// ---- checkpoint.cc: the manifest, and the files that it describes ----

// A Manifest holds the file NAME.json.
struct Manifest {
  core::Checkpoint checkpoint;                        // Without the tensors' values.
  std::map<std::string_view, FileDigest> files = {};  // By suffix.
};

std::string name_of_update(Version version);
Result<Manifest> read_manifest(const std::filesystem::path& path);
// The result's payloads map files of their own, so the checkpoint may be removed while they exist.
Result<core::Checkpoint> read_checkpoint(const std::filesystem::path& manifest_path);
// Returns the test loss from the header of a file that write_weights() wrote.
std::optional<double> saved_loss(const std::filesystem::path& file);

}  // namespace paceline::store
