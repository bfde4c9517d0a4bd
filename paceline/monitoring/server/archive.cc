#include "paceline/monitoring/server/archive.h"

#include <chrono>
#include <filesystem>
#include <utility>

#include "paceline/base/wait.h"
#include "paceline/monitoring/server/background.h"
#include "paceline/os/self.h"

namespace paceline::monitoring {
namespace {

constexpr std::size_t kMaxQueuedFrames = 256;
// A machine that begins to watch reads history.json, and runtime::FrameLog must have the rest.
constexpr int kHistorySeconds = 30;
constexpr int kEarlyHistorySeconds = 5;  // Interval at first, while the file is small.
// A checkpoint has the parameters and two moments of each, as float32, and the old one stays.
constexpr double kReservedBytesPerParameter = 2 * 3 * sizeof(float);
constexpr double kReservedBytes = 16e6;

}  // namespace

Archive::Archive(const store::RunFolder& folder, std::function<std::string()> history)
    : keeper_(folder),
      history_(std::move(history)),
      thread_(in_background([this](const std::stop_token& stop) { keep_writing(stop); })) {}

Archive::~Archive() {
  thread_ = {};
  if (!has_room(0)) return;  // The model is saved by now, and the summary is not.
  write_frames();
  write_history();
}

void Archive::add(const Frame& frame) {
  parameter_count_ = number(frame.status, "parameter_count").value_or(0);
  const MutexLock lock(mutex_);
  if (frame.points.empty() || queue_.size() == kMaxQueuedFrames) return;
  queue_.push_back({.began = frame.began, .seconds = frame.seconds, .points = frame.points});
}

void Archive::keep_writing(const std::stop_token& stop) {
  for (std::int64_t second = 1; pause_for(std::chrono::seconds(1), stop); ++second) {
    if (!has_room(kReservedBytesPerParameter * parameter_count_)) continue;
    write_frames();
    const int every = second < kHistorySeconds ? kEarlyHistorySeconds : kHistorySeconds;
    if (second % every != 0) continue;
    write_history();
    // The history as JSON and the probe of a link take megabytes, which each thread would keep.
    os::release_freed_memory();
  }
}

// Some file systems do not tell their size.
bool Archive::has_room(double model_bytes) const {
  std::error_code error;
  const auto space = std::filesystem::space(keeper_.folder().path, error);
  return error || space.capacity == 0 ||
         static_cast<double>(space.available) > kReservedBytes + model_bytes;
}

void Archive::write_frames() {
  std::vector<Frame> frames;
  {
    const MutexLock lock(mutex_);
    frames.swap(queue_);
  }
  const std::string folder = keeper_.folder().tensorboard().string();  // The user may move it.
  if (std::exchange(tensorboard_folder_, folder) != folder) tensorboard_.emplace(folder);
  for (const Frame& frame : frames) tensorboard_->add(frame);
}

// If the disk refuses, the agent tells the user so for the files that matter more.
void Archive::write_history() { (void)store::write_file(keeper_.folder().history(), history_()); }

}  // namespace paceline::monitoring
