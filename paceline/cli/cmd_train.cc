// `paceline train` runs a C++ model on this host.

#include <chrono>
#include <cmath>
#include <cstdio>
#include <string>
#include <utility>
#include <vector>

#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/load_config.h"
#include "paceline/cli/output.h"
#include "paceline/cli/page.h"
#include "paceline/cli/prepared.h"
#include "paceline/cli/terminal.h"
#include "paceline/report/report.h"
#include "paceline/report/summary.h"
#include "paceline/runtime/launcher.h"
#include "paceline/runtime/process.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {
namespace {

// Without model.program the workers are paceline-worker, which lies beside this program.
Status check_worker_program(const store::RunSpec& config) {
  if (const std::string& own = config.model.program; !own.empty()) {
    if (access(own.c_str(), X_OK) == 0) return {};
    return fail(Code::NotFound, cat("there is no program ", own, " that can be run"),
                "build it, or fix the path", "model.program");
  }
  const std::string path = runtime::program_folder() + "/paceline-worker";
  if (access(path.c_str(), X_OK) == 0) return {};
  return fail(
      Code::Refused, cat("there is no program paceline-worker in ", runtime::program_folder()),
      "it needs LibTorch, so the wheel does not have it; run `make build` in a clone of Paceline, "
      "or train a PyTorch script with `paceline run`");
}

Result<Prepared> prepare_training(const TrainArgs& args) {
  if (args.config.empty() && args.resume.empty()) {
    return fail(Code::InvalidArgument, "CONFIG is required", "see: paceline train --help", "train");
  }
  auto config = load_config(args, true);
  if (!config) return fail(config.error());
  if (auto ok = check_worker_program(*config); !ok) return fail(ok.error());
  return prepare(std::move(*config));
}

int train(const TrainArgs& args, pid_t guard, monitor::Monitor& monitor) {
  const auto began = std::chrono::steady_clock::now();
  if (!args.report.empty()) {
    if (auto ok = check_writable(args.report); !ok) return report_error(ok.error(), args.json);
  }
  const auto url = open_page(monitor, args.page);
  if (!url) return report_error(url.error(), args.json);
  auto run = prepare_training(args);
  if (!run) return report_error(run.error(), args.json);

  const std::string& code = run->config.code.scheme;
  notify(cat(run->config.sync.policy, code == "none" ? "" : cat(" under ", code), ", ",
             run->config.cluster.workers, " workers, ", run->config.cluster.servers, " servers; ",
             run->folder.path.string()));
  monitor.open_folder(run->folder, store::to_toml(run->config), monitor::Monitor::Machine::Leader);
  announce_page(*url);
  const runtime::LaunchResult result =
      runtime::launch({.config = run->config,
                       .folder = run->folder,
                       .paceline = runtime::program_folder() + "/paceline",
                       .guard = guard,
                       .began = began,
                       .on_notice = notify,
                       .on_frame = [&](const report::Frame& frame) {
                         monitor.add(frame);
                         show_status(frame.status);
                       }});
  monitor.close_folder();
  if (!std::isfinite(result.stats.train_loss)) {
    notify("the loss is not finite: training has diverged; a smaller optimizer.lr may help");
  }

  const report::Json summary = summary_of(*run, result);
  monitor.set_summary(summary);
  const auto written = write_results(*run, result, summary, args.report);
  if (!written) notify(to_string(written.error()));
  if (result.error) {
    report_error(*result.error, args.json);
  } else if (args.json) {
    print_json(summary);
  } else {
    const std::vector<report::ReportRun> runs{{summary, {}}};
    print(report::report_text(runs));
    if (written) print(cat("report  ", written->report().string(), "\n"));
  }
  std::fflush(stdout);
  // An error before training began says itself why there is no model.
  if (!result.error || result.setup_seconds) notify(where_the_model_is(result));
  return to_int(result.exit_code);
}

}  // namespace

int cmd_train(const TrainArgs& args) {
  return monitored(
      [&](pid_t guard, monitor::Monitor& monitor) { return train(args, guard, monitor); });
}

}  // namespace paceline::cli
