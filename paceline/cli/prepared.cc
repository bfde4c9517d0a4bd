#include "paceline/cli/prepared.h"

#include <chrono>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/report/report.h"
#include "paceline/runtime/process.h"
#include "paceline/store/checkpoint.h"

namespace paceline::cli {

Result<store::RunFolder> resume_from(ConfigArgs& args) {
  std::string dir = store::RunSpec{}.run.dir;
  if (!args.config.empty()) {
    const auto config = store::read_run_spec(args.config);
    if (!config) return fail(config.error());
    dir = config->run.dir;
  }
  for (const std::string& setting : args.set) {
    if (setting.starts_with("run.dir=")) dir = setting.substr(setting.find('=') + 1);
  }
  auto run = store::find_run(dir, args.resume);
  if (!run) return run;
  const auto config = store::read_run_spec(run->config().string());
  if (!config) return fail(config.error());
  args.set.insert(args.set.begin(),
                  {cat("run.resume=", run->path.string()), cat("run.seed=", config->run.seed)});
  return run;
}

Result<store::RunFolder> make_folder(const store::RunSpec& config) {
  std::optional<store::RunFolder> before;
  if (!config.run.resume.empty()) {
    auto found = store::find_run(config.run.dir, config.run.resume);
    if (!found) return found;
    before = std::move(*found);
  }
  runtime::block_stop_signals();  // a run that has a folder gets a summary, too
  auto folder = store::make_run_folder(config, std::chrono::system_clock::now());
  if (!folder || !before) return folder;
  const Status adopted = store::adopt_checkpoints(before->checkpoints(), folder->checkpoints());
  return adopted ? folder : fail(adopted.error());
}

report::Json summary_of(const Prepared& run, const runtime::LaunchResult& result) {
  store::RunSpec config = run.config;
  config.cluster.servers = result.servers;
  return report::summary_json(config, result.stats,
                              {.run = run.folder.name(),
                               .exit_code = result.exit_code,
                               .setup_seconds = result.setup_seconds,
                               .error = result.error,
                               .kept = result.kept});
}

Status write_results(const Prepared& run, const report::Json& summary, const std::string& report) {
  const std::vector<report::ReportRun> runs{{summary, store::to_toml(run.config)}};
  const std::string html = report::report_html(runs);
  Status ok = store::write_file(run.folder.summary(), report::summary_text(summary));
  if (ok) ok = store::write_file(run.folder.report(), html);
  return ok && !report.empty() ? store::write_file(report, html) : ok;
}

std::string where_the_model_is(const Prepared& run, const store::SavedFiles& kept) {
  if (kept.model.empty()) return cat("no model was saved: ", kept.problem);
  const std::string path = (run.folder.checkpoints() / kept.model).string();
  const bool is_complete = kept.model.starts_with("final");
  return cat("the model is in ", path, is_complete ? "" : "; --resume latest goes on from there");
}

}  // namespace paceline::cli
