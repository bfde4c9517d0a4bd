// Finds, adopts and removes the checkpoints and best models in the folders of a run.

#include <algorithm>
#include <set>
#include <tuple>

#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/spill.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/store/checkpoint_format.h"
#include "paceline/store/rescue_folder.h"

namespace paceline::store {
namespace {

namespace fs = std::filesystem;

constexpr std::string_view kHalf = ".safetensors.new";
constexpr std::string_view kAdopted = "from-";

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

Status move_file(const fs::path& from, const fs::path& to, std::string_view what) {
  std::error_code error;
  os::sync_to_disk(from);
  fs::rename(from, to, error);
  if (!error) return {};
  return fail(Code::Refused, cat(what, " cannot be moved: ", error.message()),
              "check the folder's permissions", to.parent_path().string());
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
  const std::vector<Listed> all = list_whole_checkpoints(std::span(&folder, 1));
  return all.empty() ? "" : all.front().name;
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

Result<core::SavedProgress> move_checkpoint(const fs::path& folder, const std::string& name,
                                            const fs::path& to) {
  const auto checkpoint = verify_checkpoint(folder, name);
  if (!checkpoint) return fail(checkpoint.error());
  for (const std::string_view part : kCheckpointParts) {
    const fs::path target = to / cat(name_of_update(checkpoint->version), part);
    const Status moved = move_file(folder / cat(name, part), target, "the checkpoint");
    if (!moved) return fail(moved.error());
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
    const std::optional<double> loss = saved_loss(host.best_model());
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
  if (auto ok = move_file(file, run.best_model(), "the best model"); !ok) return fail(ok.error());
  os::sync_to_disk(run.checkpoints());
  return *scores->loss;
}

Result<std::shared_ptr<const core::Checkpoint>> read_trained_model(
    const RunFolder& run, const std::function<void(const Error&)>& on_damage) {
  auto best = read_best_model(run, on_damage);
  if (best || best.error().code != Code::NotFound) return best;
  const std::vector<RunFolder> folders =
      with_rescue_folders(folders_of_run(run).value_or(std::vector{run}), rescue_places());
  const fs::path newest = find_newest_checkpoint(model_folders(folders)).folder;
  return read_newest_checkpoint(newest.empty() ? run.checkpoints() : newest, on_damage);
}

// A link is safe, because a new best model replaces the name and leaves the old file alone.
Status adopt_best_model(const RunFolder& from, const RunFolder& to,
                        const std::function<void(const Error&)>& on_damage) {
  const auto best = read_best_model(from, on_damage);
  if (!best) return best.error().code == Code::NotFound ? Status{} : fail(best.error());
  return link_or_copy((*best)->file, to.best_model());
}

}  // namespace paceline::store
