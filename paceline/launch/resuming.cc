#include "paceline/launch/resuming.h"

#include <algorithm>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/runtime/client/control.h"
#include "paceline/store/checkpoint.h"

namespace paceline::launch {
namespace {

using Folders = std::vector<store::RunFolder>;

std::uint64_t progress_in(const store::RunFolder& folder) {
  return store::newest_progress(folder.checkpoints()).value_or(0);
}

}  // namespace

monitoring::Json read_last_map(const store::RunFolder& folder) {
  return parse_json_or_null(store::read_file(folder.path / "map.json").value_or(""), kLocalJson);
}

void warn_of_other_checkpoints(const store::RunFolder& run) {
  std::map<HostId, std::string> hosts;
  std::set<HostId> here;
  std::optional<HostId> last_leader;
  for (const store::RunFolder& folder : store::folders_of_run(run).value_or(Folders{})) {
    const monitoring::Json map = read_last_map(folder);
    here.insert(monitoring::whole_number<HostId>(map, "self"));
    if (monitoring::field(map, "has_ended") == true)
      last_leader = monitoring::whole_number<HostId>(map, "leader");
    for (const monitoring::Json& host : monitoring::list(map, "hosts"))
      hosts[monitoring::whole_number<HostId>(host, "id")] = monitoring::text(host, "name");
  }
  std::set<std::string> names;
  for (const auto& [id, name] : hosts) {
    if (id == last_leader.value_or(id) && !here.contains(id)) names.insert(name);
  }
  if (names.empty()) return;
  warn(cat(join_each(names, " or "),
           " may have a newer checkpoint than this machine. To use it, resume there. After --on, "
           "type `paceline fetch ",
           store::name_of_run(run), "`, and then resume that run"));
}

std::string option_for_resume(const store::RunSpec& config, const core::RunStats& stats) {
  const monitoring::Json start = parse_json_or_null(stats.start, kPeerJson);
  const bool may_count = monitoring::field(start, "may_count") == true;
  const auto accepted = split(config.cluster.accept_difference, ',');
  const bool is_accepted = std::ranges::count(accepted, "counter") > 0;
  return may_count && !is_accepted ? " --accept-difference counter" : "";
}

runtime::OwnCheckpoints find_own_checkpoints(const std::string& dir, const std::string& run,
                                             const std::string& config) {
  const auto spec = store::parse_run_spec(config, "the run's configuration");
  if (!spec) return {};
  Folders of_this_run;
  runtime::OwnCheckpoint newest;
  for (const store::RunFolder& folder : store::list_host_folders(dir).value_or(Folders{})) {
    const std::string name = store::name_of_run(folder);
    if (name != run && spec->run.resume.empty()) continue;
    const auto earlier = store::read_run_spec(folder.config());
    if (!earlier || earlier->run.id != spec->run.id) continue;
    if (name == run) {
      of_this_run.push_back(folder);
      continue;
    }
    // Only a script's run has an id, which outlasts each resume.
    if (spec->run.id.empty() && !spec->run.resume.ends_with(name)) continue;
    if (const std::uint64_t progress = progress_in(folder); progress > newest.progress)
      newest = {store::absolute_path(folder.path), progress};
  }
  const auto folders = store::model_folders(of_this_run);
  core::SavedProgress progress = store::find_newest_checkpoint(folders).progress;
  progress.raise_to(store::find_newest_checkpoint(folders, core::ModelPart::Optimizer).progress);
  if (!of_this_run.empty()) progress.best_loss = store::find_best_model(of_this_run.front()).loss;
  return {progress, newest};
}

}  // namespace paceline::launch
