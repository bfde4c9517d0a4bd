// `paceline train` begins a run of a C++ model.

#include <string>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/console/page.h"
#include "paceline/launch/hosting.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/python.h"

namespace paceline::cli {
namespace {

// Other machines must name a program themselves, and may have it at the same path.
std::string words_to_join(const store::RunSpec& config) {
  if (config.model.program.empty()) return {};
  return cat("--set ", launch::quoted(cat("model.program=", config.model.program)));
}

Status check_kind_of_config(const std::string& file) {
  if (file.ends_with(".py")) {
    return fail(Code::InvalidArgument, "expected a TOML configuration, got a Python script",
                cat("type: paceline run ", launch::quoted(file)), file);
  }
  if (file.ends_with(".csv") || file.ends_with(".npy")) {
    return fail(Code::InvalidArgument, "expected a TOML configuration, got a data file",
                cat("type: paceline train --data ", launch::quoted(file)), file);
  }
  return {};
}

Result<launch::Hosting> plan_training(launch::TrainArgs args, const launch::Session& session) {
  if (args.config.empty() && args.resume.empty()) {
    return fail(Code::InvalidArgument, "CONFIG is required", "see: paceline train --help", "train");
  }
  if (auto ok = check_kind_of_config(args.config); !ok) return fail(ok.error());
  if (!args.report.empty()) {
    if (auto ok = launch::check_writable(args.report); !ok) return fail(ok.error());
  }
  const auto page = launch::open_page(session.monitor, args.page);
  if (!page) return fail(page.error());
  launch::add_settings(args, args.set);
  const bool is_open = args.open.is_given;
  const auto config =
      launch::load_config(args, true, is_open ? launch::Workers::MayGrow : launch::Workers::Fixed);
  if (!config) return fail(config.error());
  if (auto ok = launch::check_worker_program(*config); !ok) return fail(ok.error());
  launch::Hosting hosting{.config = *config,
                          .page = *page,
                          .report = args.report,
                          .json = args.json,
                          .verbose = args.verbose};
  if (!is_open) return launch::check_closed(args, *config, 1).map([&] { return hosting; });
  const auto run = launch::open_run(args);
  if (!run) return fail(run.error());
  hosting.run = *run;
  hosting.invitation = words_to_join(*config);
  return hosting;
}

}  // namespace

int cmd_train(const launch::TrainArgs& args) {
  return launch::host_run(std::bind_front(plan_training, args), args.json);
}

}  // namespace paceline::cli
