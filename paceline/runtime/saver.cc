#include "paceline/runtime/saver.h"

#include <chrono>
#include <filesystem>
#include <thread>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/replica.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime {
namespace {

using Clock = std::chrono::steady_clock;
constexpr auto kSaveAgain = std::chrono::seconds(5);

}  // namespace

Status Saver::operator()(const core::Save& save) {
  const bool is_last = save.when != core::Save::When::Running;
  const bool is_stopped = save.when == core::Save::When::Stopped;
  const auto until = Clock::now() + from_seconds(config_.run.save_timeout);
  for (int tries = 0;; ++tries) {
    auto path = write(save);
    if (!path && tries == 0 && !has_room(save.checkpoint)) {  // The older checkpoints make room.
      store::remove_old_checkpoints(folder_.checkpoints(), 1, {});
      path = write(save);
    }
    if (path) {
      const bool is_complete = save.when == core::Save::When::Complete;
      if (is_last)
        on_saved_(saved_ = {.model = path->filename().string(), .is_complete = is_complete});
      log_(core::Level::Info,
           cat(is_last ? "the model is in " : "a checkpoint is in ", path->string()));
      return {};
    }
    if (!is_last) return fail(path.error());
    saved_.problem = to_string(path.error());
    if (tries == 0) {
      log_(core::Level::Warning,
           cat("cannot save the model: ", saved_.problem, room(), "; trying again ",
               is_stopped ? cat("for up to ", config_.run.save_timeout, " s")
                          : "until it works (Ctrl+C twice: give it up)"));
      make_room(save.checkpoint);
    }
    if (is_stopped && Clock::now() >= until) return fail(path.error());
    std::this_thread::sleep_for(kSaveAgain);  // The loop goes on meanwhile.
  }
}

Result<std::filesystem::path> Saver::write(const core::Save& save) {
  std::string policy = save.policy.empty() ? config_.sync.policy : save.policy;
  if (core::lockstep::holds_replica(save.checkpoint)) policy = save.checkpoint.policy;
  auto path = store::write_checkpoint(folder_.checkpoints(), save, config_.unit(),
                                      {{"policy", policy}, {"seed", cat(config_.run.seed)}});
  if (path) {
    store::remove_old_checkpoints(folder_.checkpoints(), config_.run.checkpoints,
                                  path->stem().string());
  }
  return path;
}

std::string Saver::room() const {
  std::error_code error;
  const std::uint64_t free = std::filesystem::space(folder_.path, error).available;
  return error ? "" : cat(" (", free >> 20U, " MiB are free there)");
}

bool Saver::has_room(const core::Checkpoint& checkpoint) const {
  std::uint64_t bytes = 0;
  for (const auto& shard : checkpoint.shards) bytes += 2 * size_of(shard.values);
  std::error_code error;
  return std::filesystem::space(folder_.path, error).available > bytes || error;
}

// Empties the trace and the decisions if the model has no room.
void Saver::make_room(const core::Checkpoint& checkpoint) {
  if (has_room(checkpoint)) return;
  std::error_code error;
  for (const auto& file : {folder_.trace(), folder_.decisions()}) {
    std::filesystem::resize_file(file, 0, error);
  }
  has_made_room_ = true;
  log_(core::Level::Warning, "emptied trace.json and decisions.jsonl to make room for the model");
}

}  // namespace paceline::runtime
