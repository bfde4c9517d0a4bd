// The commands `status`, `stop`, `remove` and `revoke` reach a live run from any of its machines.

#include <chrono>
#include <string>
#include <thread>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/live_run.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/report/figures.h"
#include "paceline/monitoring/report/report.h"
#include "paceline/monitoring/report/status_text.h"
#include "paceline/monitoring/report/summary.h"

namespace paceline::cli {
namespace {

// A run whose leader is lost answers again after an election.
template <typename Ask>
auto ask_with_retries(const NamedRun& run, const Ask& ask) -> decltype(ask(net::JoinToken{})) {
  using namespace std::chrono_literals;
  const auto began = std::chrono::steady_clock::now();
  while (true) {
    const auto key = run.token();
    if (!key) return fail(key.error());
    auto answer = ask(*key);
    if (answer) return answer;
    const Code code = answer.error().code;
    const auto timeout = code == Code::Unavailable ? 10s : code == Code::NotFound ? 3s : 0s;
    if (std::chrono::steady_clock::now() - began >= timeout) return answer;
    std::this_thread::sleep_for(200ms);  // Nothing announces the end of an election.
  }
}

Result<std::string> ask_own_run(const OwnerArgs& args, const runtime::Request& request) {
  const auto run = NamedRun::find(args);
  if (!run) return fail(run.error());
  if (const auto live = run->token(); !live) return fail(live.error());
  const auto key = find_owner_key(args, *run);
  if (!key) return fail(key.error());
  return ask_with_retries(*run, [&](const net::JoinToken& at) {
    return runtime::ask_as_owner({at.address, *key}, request);
  });
}

int print_ended_run(const store::RunFolder& run, bool json) {
  auto summary = monitoring::read_summary(run);
  if (!summary) return launch::report_error(summary.error(), json);
  (*summary)["phase"] = "ended";
  (*summary)["path"] = run.path.string();
  const std::vector<monitoring::ReportRun> runs{monitoring::read_run(run)};
  json ? launch::print_json(*summary)
       : launch::print(cat(monitoring::report_text(runs), "\nfolder  ", run.path.string(), "\n"));
  return 0;
}

}  // namespace

int cmd_status(const StatusArgs& args) {
  const auto run = NamedRun::find(args);
  if (!run) return launch::report_error(run.error(), args.json);
  if (run->has_summary()) return print_ended_run(*run->folder(), args.json);
  const auto status = ask_with_retries(*run, runtime::ask_for_status);
  // The run may have ended while this command waited.
  if (run->has_summary()) return print_ended_run(*run->folder(), args.json);
  if (!status) return launch::report_error(status.error(), args.json);
  if (args.json) {
    launch::print_json(*status);
    return 0;
  }
  const auto& folder = run->folder();
  const double offset = folder ? monitoring::clock_offset(monitoring::read_run(*folder)) : 0;
  launch::print(monitoring::status_report(*status, offset));
  return 0;
}

int cmd_stop(const OwnerArgs& args) {
  const auto told = ask_own_run(args, runtime::stop_request());
  if (!told) return launch::report_error(told.error(), args.json);
  args.json ? launch::print_json({{"stopping", true}})
            : launch::print("the run saves its model, and ends\n");
  return 0;
}

int cmd_remove(const RemoveArgs& args) {
  const auto token = ask_own_run(args, cluster::Remove{args.machine});
  if (!token) return launch::report_error(token.error(), args.json);
  args.json
      ? launch::print_json({{"removed", args.machine}, {"token", *token}})
      : launch::print(cat(args.machine, " is removed. Machines join with this token from now on: ",
                          printable(*token), "\n"));
  return 0;
}

int cmd_revoke(const OwnerArgs& args) {
  const auto token = ask_own_run(args, cluster::Revoke{});
  if (!token) return launch::report_error(token.error(), args.json);
  args.json
      ? launch::print_json({{"token", *token}})
      : launch::print(cat("machines join with this token from now on: ", printable(*token), "\n"));
  return 0;
}

}  // namespace paceline::cli
