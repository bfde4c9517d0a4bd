#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/core/io.h"
#include "paceline/store/run_folder.h"

// A run may be killed while it writes, and a disk may fill up or damage a file. A resumed run must
// never load half a model. It must not mistake a disk that fails for an empty one either, because
// it would then begin at step 0.
//
// A checkpoint on disk is three files with the same name:
//
//   NAME.safetensors         the model, with its own names, shapes and types. PyTorch reads it:
//                            module.load_state_dict(safetensors.torch.load_file(path))
//   NAME.state.safetensors   what else training needs: the optimizer's values
//   NAME.json                the format number, where the run stands, and the sizes and checksums
//                            of the other two
//
// The last one is written last, and each is written under another name first. So a checkpoint is
// there whole or not at all. NAME is update-VERSION while training, at the end `final` if the run
// is complete, else `last`. Files with other names are the user's, and stay.
//
// A file or a folder that cannot be read gives Code::Refused. A reader migrates an older format
// (checkpoint_migrations.cc). Any other format gives Code::InvalidArgument. Neither error counts as
// missing or damaged.
namespace paceline::store {

// Returns true if the error is about a checkpoint that may be whole. The caller must then stop,
// because an older checkpoint or a new start would lose its training.
bool forbids_fallback(const Error& error);

// Suffixes of a checkpoint's files, in the order in which they are written.
inline constexpr std::array<const char*, 3> kCheckpointParts = {".safetensors",
                                                                ".state.safetensors", ".json"};

// Writes a checkpoint and returns the path of its model. The model's file gets `metadata`, the
// version, the description of the inputs, and the progress under the name `unit` (RunSpec::unit()).
Result<std::filesystem::path> write_checkpoint(const std::filesystem::path& folder,
                                               const core::Save& save, std::string_view unit,
                                               std::map<std::string, std::string> metadata = {});

// Reads the newest whole checkpoint in these folders, and calls `on_damage` for each damaged one
// that it skips. If another checkpoint has a newer optimizer state, the result gets that state.
// Returns Code::NotFound if there is none, and Code::Corruption if none is whole. Only the first
// folder must be readable.
Result<std::shared_ptr<const core::Checkpoint>> read_newest_checkpoint(
    std::span<const std::filesystem::path> folders,
    const std::function<void(const Error&)>& on_damage);
inline auto read_newest_checkpoint(const std::filesystem::path& folder,
                                   const std::function<void(const Error&)>& on_damage) {
  return read_newest_checkpoint(std::span(&folder, 1), on_damage);
}

// Returns the name of the newest checkpoint with a valid manifest, or nothing.
std::string newest_checkpoint(const std::filesystem::path& folder);
// Returns the samples that this checkpoint has trained. Returns Code::NotFound if no checkpoint was
// finished, and Code::Corruption if all manifests are damaged.
Result<std::uint64_t> newest_progress(const std::filesystem::path& folder);

// Returns the folders in which these runs keep checkpoints and cached models.
std::vector<std::filesystem::path> model_folders(std::span<const RunFolder> runs);
// A machine has a folder for each time that it has joined a run, and may share its disk with
// others. This looks at all of them. run.checkpoints() comes first.
std::vector<std::filesystem::path> model_folders(const RunFolder& run);

struct NewestCheckpoint {
  std::filesystem::path folder = {};  // Empty if there is no checkpoint.
  std::string name = {};
  core::SavedProgress progress = {};
};
// Finds the checkpoint with the newest `part`, from the manifests. The first folder wins a tie.
NewestCheckpoint find_newest_checkpoint(std::span<const std::filesystem::path> folders,
                                        core::ModelPart part = core::ModelPart::Weights);

// Puts the newest checkpoints of another run into a folder, without a copy where that is possible.
Status adopt_checkpoints(const std::filesystem::path& from, const std::filesystem::path& to);

// Checks the files of one checkpoint against its manifest. Returns it without the tensors' values.
Result<core::Checkpoint> verify_checkpoint(const std::filesystem::path& folder,
                                           const std::string& name);
// Moves that checkpoint into the folder `to`, if it is whole.
Result<core::SavedProgress> move_checkpoint(const std::filesystem::path& folder,
                                            const std::string& name,
                                            const std::filesystem::path& to);

// Adopts the model that a worker has cached (parameter_server/worker/cached_model.h),
// if it is newer than all checkpoints in `to`. If it has no optimizers' state, that comes from the
// newest of these. Returns the model's path, or nothing if it took no model.
Result<std::filesystem::path> adopt_cached_model(const std::filesystem::path& cached,
                                                 const std::filesystem::path& to,
                                                 std::string_view unit);

// Keeps the newest `keep` checkpoints, the one called `name`, and those of another format. It also
// removes unfinished files, so nobody may be writing.
void remove_old_checkpoints(const std::filesystem::path& folder, std::size_t keep,
                            const std::string& name);

// ---- weights without a checkpoint: RunFolder::best_model() and initial_model() ----

// Writes only the model's file, with the metadata of a checkpoint's model. More metadata replaces
// the manifest, and holds Checkpoint::evaluation. So one rename replaces the weights together with
// all that is known about them.
Status write_weights(const std::filesystem::path& file, const core::Checkpoint& model,
                     std::string_view unit, std::map<std::string, std::string> metadata = {});
// Reads such a file. Returns Code::NotFound if it is missing, and Code::Corruption if it is
// damaged.
Result<std::shared_ptr<const core::Checkpoint>> read_weights(const std::filesystem::path& file);

// Reads the model with the lowest test loss from the folders that the run has on this disk. Its
// `evaluation` has a loss. Calls `on_damage` for each damaged file. Returns Code::NotFound if no
// whole file is left.
Result<std::shared_ptr<const core::Checkpoint>> read_best_model(
    const RunFolder& run, const std::function<void(const Error&)>& on_damage);
struct BestModelFile {
  std::filesystem::path path = {};  // Empty if there is no best model.
  std::optional<double> loss = {};
};
// Finds that model from the files' headers, without a check of the weights.
BestModelFile find_best_model(const RunFolder& run);
// Makes `file` the run's best model, if it is whole and has a lower loss than the present one.
// Returns the lower of the two losses.
Result<double> move_best_model(const std::filesystem::path& file, const RunFolder& run);
// Reads the result of a run: its best model if it has one, or else its newest checkpoint.
Result<std::shared_ptr<const core::Checkpoint>> read_trained_model(
    const RunFolder& run, const std::function<void(const Error&)>& on_damage);
// Gives a resumed run the best model of the earlier run, if that has one.
Status adopt_best_model(const RunFolder& from, const RunFolder& to,
                        const std::function<void(const Error&)>& on_damage);

// A safetensors file holds an 8-byte length, a JSON header and the raw tensors.
struct SavedModel {
  struct Entry {
    std::string type;  // "F32"
    std::vector<std::int64_t> shape;
    std::span<const std::byte> bytes;
  };
  std::map<std::string, Entry> tensors;
  std::shared_ptr<const Buffer> file;  // Owns the bytes that the entries point to.
  std::map<std::string, std::string> metadata = {};
};
// Returns Code::Corruption if the file does not match its header.
Result<SavedModel> read_model(const std::string& path);

}  // namespace paceline::store
