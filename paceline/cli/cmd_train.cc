// `paceline train` begins a run of a C++ model.

#include <string>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/hosting.h"
#include "paceline/cli/load_config.h"
#include "paceline/cli/output.h"
#include "paceline/cli/page.h"
#include "paceline/cli/python.h"

namespace paceline::cli {
namespace {

// Other machines must name a program themselves, and may have it at the same path.
std::string words_to_join(const store::RunSpec& config) {
  if (config.model.program.empty()) return {};
  return cat("--set ", cli::quoted(cat("model.program=", config.model.program)));
}

Result<Hosting> plan_training(TrainArgs args, const Session& session) {
  if (args.config.empty() && args.resume.empty()) {
    return fail(Code::InvalidArgument, "CONFIG is required", "see: paceline train --help", "train");
  }
  if (!args.report.empty()) {
    if (auto ok = check_writable(args.report); !ok) return fail(ok.error());
  }
  const auto page = open_page(session.monitor, args.page);
  if (!page) return fail(page.error());
  add_settings(args, args.set);
  const bool is_open = args.open.is_given;
  const auto config = load_config(args, true, is_open ? Workers::MayGrow : Workers::Fixed);
  if (!config) return fail(config.error());
  if (auto ok = check_worker_program(*config); !ok) return fail(ok.error());
  Hosting hosting{.config = *config, .page = *page, .report = args.report, .json = args.json};
  if (!is_open) return check_closed(args, *config, 1).map([&] { return hosting; });
  const auto run = open_run(args);
  if (!run) return fail(run.error());
  hosting.run = *run;
  hosting.invitation = words_to_join(*config);
  return hosting;
}

}  // namespace

int cmd_train(const TrainArgs& args) {
  return host_run(std::bind_front(plan_training, args), args.json);
}

}  // namespace paceline::cli
