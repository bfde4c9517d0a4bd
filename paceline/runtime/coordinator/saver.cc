#include "paceline/runtime/coordinator/saver.h"

#include <chrono>
#include <filesystem>
#include <thread>

#include "paceline/base/text.h"
#include "paceline/lockstep/replica.h"
#include "paceline/store/checkpoint.h"
#include "paceline/store/rescue_folder.h"

namespace paceline::runtime {
namespace {

using Clock = std::chrono::steady_clock;
constexpr auto kSaveAgain = std::chrono::seconds(5);

}  // namespace

Status Saver::operator()(const core::Save& save) {
  if (save.when == core::Save::When::Best) return write_best(save.checkpoint);
  const bool is_last = save.is_last();
  const bool is_stopped = save.when == core::Save::When::Stopped;
  const auto until = Clock::now() + from_seconds(config_.run.save_timeout);
  for (int tries = 0;; ++tries) {
    auto path = write(save, folder_.now());
    if (!path && tries == 0) {  // The disk may be full, or the folder has moved during the write.
      if (!has_room(save.checkpoint))
        store::remove_old_checkpoints(folder_.now().checkpoints(), 1, {});
      if (is_last) make_room(save.checkpoint);
      path = write(save, folder_.now());
    }
    if (!path && is_last) {
      saved_.problem = to_string(path.error());
      if (tries == 0)
        log_(core::Level::Warning,
             cat("cannot save the model in the run's folder: ", saved_.problem, room()));
      if (auto other = write_elsewhere(save)) path = std::move(other);
    }
    if (path) {
      if (is_last) {
        saved_.model = path->filename().string();
        saved_.is_complete = !is_stopped;
        on_saved_(saved_);
      }
      log_(core::Level::Info,
           cat(is_last ? "the model is in " : "a checkpoint is in ", path->string()));
      return {};
    }
    if (!is_last) return fail(path.error());
    if (tries == 0) {
      log_(core::Level::Warning,
           cat("the model cannot be saved anywhere else either; trying again ",
               is_stopped ? cat("for up to ", config_.run.save_timeout, " s")
                          : "until it works (Ctrl+C twice: give it up)"));
    }
    if (is_stopped && Clock::now() >= until) return fail(path.error());
    std::this_thread::sleep_for(kSaveAgain);  // The loop goes on meanwhile.
  }
}

Status Saver::write_best(const core::Checkpoint& model) {
  const store::RunFolder folder = folder_.now();
  (void)store::make_sub_folders(folder);  // If this fails, the write says why.
  return store::write_weights(folder.best_model(), model, config_.unit(),
                              {{"policy", config_.sync.policy}, {"seed", cat(config_.run.seed)}});
}

Result<std::filesystem::path> Saver::write(const core::Save& save, const store::RunFolder& folder) {
  (void)store::make_sub_folders(folder);  // If this fails, the write says why.
  std::string policy = config_.sync.policy;
  if (lockstep::holds_replica(save.checkpoint)) policy = save.checkpoint.policy;
  auto path = store::write_checkpoint(folder.checkpoints(), save, config_.unit(),
                                      {{"policy", policy}, {"seed", cat(config_.run.seed)}});
  if (path) {
    store::remove_old_checkpoints(folder.checkpoints(), config_.run.checkpoints,
                                  path->stem().string());
  }
  return path;
}

// The new folder has the configuration and the best model too, so that --resume takes it.
Result<std::filesystem::path> Saver::write_elsewhere(const core::Save& save) {
  for (const std::filesystem::path& place : store::rescue_places()) {
    const auto other = store::make_rescue_folder(place, folder_.now());
    if (!other) continue;
    auto path = write(save, *other);
    if (path && store::write_file(other->config(), store::to_toml(config_))) {
      // The run's folder may be unreadable, and the last model matters more.
      (void)store::adopt_best_model(folder_.now(), *other, [](const Error&) {});
      saved_.elsewhere = other->path.string();
      return path;
    }
    std::error_code error;
    std::filesystem::remove_all(other->path, error);
  }
  return fail(Code::Refused, "the model cannot be saved anywhere");
}

std::string Saver::room() const {
  std::error_code error;
  const std::uint64_t free = std::filesystem::space(folder_.now().path, error).available;
  return error ? "" : cat(" (", free >> 20U, " MiB are free there)");
}

bool Saver::has_room(const core::Checkpoint& checkpoint) const {
  std::uint64_t bytes = size_of(checkpoint.optimizer);
  for (const auto& shard : checkpoint.shards) bytes += 2 * size_of(shard.values);
  std::error_code error;
  return std::filesystem::space(folder_.now().path, error).available > bytes || error;
}

// Empties the decisions if the model has no room.
void Saver::make_room(const core::Checkpoint& checkpoint) {
  if (has_room(checkpoint)) return;
  std::error_code error;
  std::filesystem::resize_file(folder_.now().decisions(), 0, error);
  if (error) return;
  has_made_room_ = true;
  log_(core::Level::Warning, "emptied decisions.jsonl to make room for the model");
}

}  // namespace paceline::runtime
