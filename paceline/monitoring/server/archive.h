#pragma once

#include <atomic>
#include <functional>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/monitoring/report/tensorboard.h"
#include "paceline/store/folder_keeper.h"

namespace paceline::monitoring {

// An Archive writes history.json and tensorboard/ into a run's folder. It has its own thread, so a
// slow disk delays nobody. It leaves the last free space of a disk to the model.
class Archive {
 public:
  // `history` returns the text of history.json. The archive's thread calls it.
  Archive(const store::RunFolder& folder, std::function<std::string()> history);
  // Writes the remaining frames, and the history once more.
  ~Archive();

  // Queues a frame for TensorBoard.
  void add(const Frame& frame) PACELINE_EXCLUDES(mutex_);

 private:
  void keep_writing(const std::stop_token& stop) PACELINE_EXCLUDES(mutex_);
  bool has_room(double model_bytes) const;
  void write_frames() PACELINE_EXCLUDES(mutex_);
  void write_history();

  const store::FolderKeeper keeper_;  // Only finds the folder. The agent's keeper repairs it.
  const std::function<std::string()> history_;
  std::string tensorboard_folder_;
  std::optional<TensorBoardWriter> tensorboard_;
  Mutex mutex_;
  std::vector<Frame> queue_ PACELINE_GUARDED_BY(mutex_);
  std::atomic<double> parameter_count_ = 0;
  std::jthread thread_;
};

}  // namespace paceline::monitoring
