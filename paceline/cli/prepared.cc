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

Result<runtime::RunFolder> resume_from(ConfigArgs& args) {
  std::string dir = runtime::Config{}.run.dir;
  if (!args.config.empty()) {
    const auto config = runtime::parse_config(args.config);
    if (!config) return fail(config.error());
    dir = config->run.dir;
  }
  for (const std::string& setting : args.set) {
    if (setting.starts_with("run.dir=")) dir = setting.substr(setting.find('=') + 1);
  }
  auto run = runtime::find_run(dir, args.resume);
  if (!run) return run;
  const auto config = runtime::parse_config(run->config().string());
  if (!config) return fail(config.error());
  args.set.insert(args.set.begin(),
                  {cat("run.resume=", run->path.string()), cat("run.seed=", config->run.seed)});
  return run;
}

Result<runtime::RunFolder> make_folder(const runtime::Config& config) {
  std::optional<runtime::RunFolder> before;
  if (!config.run.resume.empty()) {
    auto found = runtime::find_run(config.run.dir, config.run.resume);
    if (!found) return found;
    before = std::move(*found);
  }
  runtime::block_stop_signals();  // a run that has a folder gets a summary, too
  auto folder = runtime::make_run_folder(config, std::chrono::system_clock::now());
  if (!folder || !before) return folder;
  const Status adopted = runtime::adopt_checkpoints(before->checkpoints(), folder->checkpoints());
  return adopted ? folder : fail(adopted.error());
}

runtime::Json summary_of(const Prepared& run, const runtime::LaunchResult& result) {
  runtime::Config config = run.config;
  config.cluster.servers = result.servers;
  return runtime::summary_json(config, result.stats,
                               {.run = run.folder.name(),
                                .exit_code = result.exit_code,
                                .setup_seconds = result.setup_seconds,
                                .error = result.error,
                                .kept = result.kept});
}

Status write_results(const Prepared& run, const runtime::Json& summary, const std::string& report) {
  const std::vector<runtime::ReportRun> runs{{summary, runtime::to_toml(run.config)}};
  const std::string html = runtime::report_html(runs);
  Status ok = runtime::write_file(run.folder.summary(), runtime::summary_text(summary));
  if (ok) ok = runtime::write_file(run.folder.report(), html);
  return ok && !report.empty() ? runtime::write_file(report, html) : ok;
}

std::string where_the_model_is(const Prepared& run, const runtime::Kept& kept) {
  if (kept.model.empty()) return cat("no model was saved: ", kept.problem);
  const std::string path = (run.folder.checkpoints() / kept.model).string();
  const bool is_complete = kept.model.starts_with("final");
  return cat("the model is in ", path, is_complete ? "" : "; --resume latest goes on from there");
}

}  // namespace paceline::cli
