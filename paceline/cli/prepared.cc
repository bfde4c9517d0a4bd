#include "paceline/cli/prepared.h"

#include <chrono>
#include <filesystem>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/python.h"
#include "paceline/page/page.h"
#include "paceline/report/report.h"
#include "paceline/runtime/process.h"
#include "paceline/runtime/run_process.h"
#include "paceline/store/checkpoint.h"

namespace paceline::cli {
namespace {

store::RunFolder folder_of_the_model(const runtime::LaunchResult& result) {
  return result.saved.elsewhere.empty() ? result.folder : store::RunFolder{result.saved.elsewhere};
}

}  // namespace

Result<Prepared> prepare(store::RunSpec config) {
  for (std::string* path : {&config.data.path, &config.model.program}) {
    if (!path->empty()) *path = store::absolute_path(*path);
  }
  if (config.is_script() && config.run.id.empty()) {
    config.run.id = cat("paceline-", runtime::draw_process_id());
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
                              {.run = result.folder.name(),
                               .exit_code = result.exit_code,
                               .setup_seconds = result.setup_seconds,
                               .error = result.error,
                               .saved = result.saved,
                               .logged_loss = report::number(result.status, "train_loss")});
}

Result<store::RunFolder> write_results(const Prepared& run, const runtime::LaunchResult& result,
                                       const report::Json& summary, const std::string& report) {
  report::ReportRun shown = report::read_run(result.folder);  // The Monitor has saved its history.
  shown.summary = summary;
  shown.config_toml = store::to_toml(run.config);
  const std::string html = page::report_html(report::page_data({&shown, 1}));
  const std::string text = report::summary_text(summary);
  const store::RunFolder folder = folder_of_the_model(result);
  // The run's own folder may still take a small file, which then names the model.
  if (folder.path != result.folder.path) (void)store::write_file(result.folder.summary(), text);
  Status ok = store::write_file(folder.summary(), text);
  if (ok) ok = store::write_file(folder.report(), html);
  if (ok && !report.empty()) ok = store::write_file(report, html);
  if (!ok) return fail(ok.error());
  return folder;
}

std::string where_the_model_is(const runtime::LaunchResult& result) {
  const store::SavedFiles& saved = result.saved;
  const store::RunFolder folder = folder_of_the_model(result);
  std::error_code error;
  const bool is_latest =
      std::filesystem::equivalent(store::RunSpec{}.run.dir + "/latest", folder.path, error);
  const std::string resume =
      cat("; --resume ", is_latest ? "latest" : cli::quoted(folder.path.string()),
          " goes on from there");
  if (!saved.model.empty()) {
    return cat("the model is in ", (folder.checkpoints() / saved.model).string(),
               saved.is_complete ? "" : resume);
  }
  const std::string problem = cat("Paceline did not save the last model: ", saved.problem);
  if (saved.older.empty()) return problem;
  return cat(problem, "; an earlier one is in ", (folder.checkpoints() / saved.older).string(),
             resume);
}

}  // namespace paceline::cli
