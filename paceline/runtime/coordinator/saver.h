#pragma once

#include <functional>
#include <string>
#include <utility>

#include "paceline/base/result.h"
#include "paceline/core/io.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

namespace paceline::runtime {

// A Saver writes a run's checkpoints. It runs on the coordinator's compute thread.
class Saver {
 public:
  using Log = std::function<void(core::Level, const std::string&)>;
  // `config` must outlive the saver. It calls `on_saved` once the last model is written.
  Saver(const store::RunSpec& config, store::RunFolder folder, Log log,
        std::function<void(const store::SavedFiles&)> on_saved)
      : config_(config),
        folder_(std::move(folder)),
        log_(std::move(log)),
        on_saved_(std::move(on_saved)) {}

  // If the run's folder cannot take the last model, the saver writes it to another place. If that
  // fails too, it tries again, because a disk may get space or come back. It does so without end
  // for a complete run, and for run.save_timeout if the run was stopped, because somebody waits
  // then.
  Status operator()(const core::Save& save);

  // Call these after the role has ended.
  const store::SavedFiles& saved() const { return saved_; }
  bool has_made_room() const { return has_made_room_; }

 private:
  Status write_best(const core::Checkpoint& model);
  Result<std::filesystem::path> write(const core::Save& save, const store::RunFolder& folder);
  Result<std::filesystem::path> write_elsewhere(const core::Save& save);
  std::string room() const;
  bool has_room(const core::Checkpoint& checkpoint) const;
  void make_room(const core::Checkpoint& checkpoint);

  const store::RunSpec& config_;
  store::RunFolder folder_;
  Log log_;
  std::function<void(const store::SavedFiles&)> on_saved_;
  store::SavedFiles saved_;
  bool has_made_room_ = false;
};

}  // namespace paceline::runtime
