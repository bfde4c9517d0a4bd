#pragma once

#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/core/io.h"

// Checkpoints on disk. One is three files with the same name:
//
//   NAME.safetensors         the model, with its own names, shapes and types. PyTorch reads it:
//                            module.load_state_dict(safetensors.torch.load_file(path))
//   NAME.state.safetensors   what else training needs: the optimizer's numbers
//   NAME.json                where the run stands, and the sizes and checksums of the other two
//
// The last one is written last, and each is written under another name first. So a checkpoint is
// there whole or not at all. NAME is update-VERSION while training, at the end `final` if the run
// is complete, else `last`.
namespace paceline::store {

// Writes a checkpoint and returns the path of its model. The model's file gets `metadata`, the
// version, the description of the inputs, and the progress under the name `unit` (RunSpec::unit()).
Result<std::filesystem::path> write_checkpoint(const std::filesystem::path& folder,
                                               const core::Save& save, std::string_view unit,
                                               std::map<std::string, std::string> metadata = {});

// Waits until a file, or the names in a folder, are on the disk. False: that has failed.
bool sync_to_disk(const std::filesystem::path& path);

// The newest whole checkpoint in the folder. Those that are damaged are told and passed over.
// Code::NotFound if there is none at all, Code::Corruption if none is whole.
Result<std::shared_ptr<const core::Checkpoint>> read_newest_checkpoint(
    const std::filesystem::path& folder, const std::function<void(const Error&)>& on_damage);

// The name of the newest one that is whole as far as its manifest says; empty: there is none.
std::string newest_checkpoint(const std::filesystem::path& folder);

// Puts the newest checkpoints of another run into a folder, without a copy where that is possible.
Status adopt_checkpoints(const std::filesystem::path& from, const std::filesystem::path& to);

// The same with the model that a worker has kept (core/worker/kept_model.h), if it is newer than
// all checkpoints that are there. The newest of these says what the optimizers had. Returns the
// path of the model; empty: there was none to take.
Result<std::filesystem::path> adopt_kept_model(const std::filesystem::path& kept,
                                               const std::filesystem::path& to);
// For when the worker will not finish it. The launcher waits while that folder has no whole model.
void remove_unfinished_model(const std::filesystem::path& kept);

// Keeps the newest ones, so many, and the one of that name. What was not finished goes too: nobody
// may be writing.
void remove_old_checkpoints(const std::filesystem::path& folder, std::size_t keep,
                            const std::string& name);

// A file in the format of safetensors: an 8-byte length, a JSON header, the numbers raw.
struct SavedModel {
  struct Entry {
    std::string type;  // "F32"
    std::vector<std::int64_t> shape;
    std::span<const std::byte> bytes;
  };
  std::map<std::string, Entry> tensors;  // by name
  std::shared_ptr<const Buffer> file;    // all of it; the bytes above are in there
};
// Code::Corruption if the file does not hold what it says.
Result<SavedModel> read_model(const std::string& path);

}  // namespace paceline::store
