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

Result<Prepared> prepare(store::RunSpec config) {
  for (std::string* path : {&config.data.path, &config.model.program}) {
    if (!path->empty()) *path = store::absolute_path(*path);
  }
  std::optional<store::RunFolder> before;
  if (!config.run.resume.empty()) {
    auto found = store::find_run(config.run.dir, config.run.resume);
    if (!found) return fail(found.error());
    before = std::move(*found);
  }
  runtime::block_stop_signals();  // A run that has a folder must live to write its summary.
  auto folder = store::make_run_folder(config, std::chrono::system_clock::now());
  if (!folder) return fail(folder.error());
  if (before) {
    const Status adopted = store::adopt_checkpoints(before->checkpoints(), folder->checkpoints());
    if (!adopted) return fail(adopted.error());
  }
  return Prepared{std::move(config), std::move(*folder)};
}

report::Json summary_of(const Prepared& run, const runtime::LaunchResult& result) {
  store::RunSpec config = run.config;
  config.cluster.servers = result.servers;
  return report::summary_json(config, result.stats,
                              {.run = run.folder.name(),
                               .exit_code = result.exit_code,
                               .setup_seconds = result.setup_seconds,
                               .error = result.error,
                               .saved = result.saved});
}

Status write_results(const Prepared& run, const report::Json& summary, const std::string& report) {
  const std::vector<report::ReportRun> runs{{summary, store::to_toml(run.config)}};
  const std::string html = report::report_html(runs);
  Status ok = store::write_file(run.folder.summary(), report::summary_text(summary));
  if (ok) ok = store::write_file(run.folder.report(), html);
  return ok && !report.empty() ? store::write_file(report, html) : ok;
}

std::string where_the_model_is(const Prepared& run, const store::SavedFiles& saved) {
  if (saved.model.empty()) return cat("no model was saved: ", saved.problem);
  const std::string path = (run.folder.checkpoints() / saved.model).string();
  return cat("the model is in ", path,
             saved.is_complete ? "" : "; --resume latest goes on from there");
}

}  // namespace paceline::cli
