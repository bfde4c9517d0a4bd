#pragma once

#include <functional>
#include <string>
#include <utility>

#include "paceline/base/result.h"
#include "paceline/core/io.h"
#include "paceline/runtime/job.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

namespace paceline::runtime {

// Writes the checkpoints of a run into its folder: on the compute thread of the coordinator.
class Saver {
 public:
  using Log = std::function<void(core::Level, const std::string&)>;
  // config outlives it. on_kept: called once the last model is written.
  Saver(const store::RunSpec& config, store::RunFolder folder, Log log,
        std::function<void(const store::SavedFiles&)> on_kept)
      : config_(config),
        folder_(std::move(folder)),
        log_(std::move(log)),
        on_kept_(std::move(on_kept)) {}

  // A full disk may get space again, and a network file system come back. So the model of a
  // complete run is tried again without end, and that of a run that was stopped for
  // run.save_timeout: somebody waits for that one.
  Status operator()(const core::Save& save);

  // Once the role has ended.
  const store::SavedFiles& kept() const { return kept_; }
  bool has_made_room() const { return has_made_room_; }

 private:
  Result<std::filesystem::path> write(const core::Save& save);
  std::string room() const;
  bool has_room(const core::Checkpoint& checkpoint) const;
  void make_room(const core::Checkpoint& checkpoint);

  const store::RunSpec& config_;
  store::RunFolder folder_;
  Log log_;
  std::function<void(const store::SavedFiles&)> on_kept_;
  store::SavedFiles kept_;
  bool has_made_room_ = false;
};

}  // namespace paceline::runtime
