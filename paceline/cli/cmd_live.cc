// The commands `status`, `scale` and `stop` reach a live run from any of its machines.

#include <chrono>
#include <string>
#include <thread>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/output.h"
#include "paceline/report/json_field.h"
#include "paceline/report/status_text.h"
#include "paceline/runtime/control_service.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {
namespace {

// args.run names a run as for `show`, or is ADDRESS:PORT/TOKEN.
Result<net::JoinToken> join_token_of(const ShowArgs& args) {
  if (auto key = net::parse_join_token(args.run)) return key;
  const auto run = store::find_run(args.dir, args.run);
  if (!run) return fail(run.error());
  return runtime::read_join_token(*run);
}

// Once the coordinator has died, another one answers after a moment.
template <typename Ask>
auto ask_run(const ShowArgs& args, const Ask& ask) -> decltype(ask(net::JoinToken{})) {
  using namespace std::chrono_literals;
  const auto until = std::chrono::steady_clock::now() + 3s;
  while (true) {
    const auto key = join_token_of(args);
    if (!key) return fail(key.error());
    auto answer = ask(*key);
    if (answer || std::chrono::steady_clock::now() > until) return answer;
    const Code code = answer.error().code;
    if (code != Code::NotFound && code != Code::Unavailable) return answer;
    std::this_thread::sleep_for(200ms);  // A new coordinator may be starting.
  }
}

}  // namespace

int cmd_status(const ShowArgs& args) {
  const auto status =
      ask_run(args, [](const net::JoinToken& run) { return runtime::ask_for_status(run); });
  if (!status) return report_error(status.error(), args.json);
  args.json ? print_json(*status) : print(report::status_report(*status));
  return 0;
}

int cmd_scale(const ScaleArgs& args) {
  const auto told = ask_run(
      args, [&](const net::JoinToken& run) { return runtime::ask_to_scale(run, args.servers); });
  if (!told) return report_error(told.error(), args.json);
  args.json ? print_json({{"servers", args.servers}})
            : print(cat("the run moves its parameters to ", args.servers,
                        args.servers == 1 ? " server\n" : " servers\n"));
  return 0;
}

int cmd_stop(const ShowArgs& args) {
  const auto told = ask_run(args, runtime::ask_to_stop);
  if (!told) return report_error(told.error(), args.json);
  args.json ? print_json({{"stopping", true}}) : print("the run saves its model, and ends\n");
  return 0;
}

}  // namespace paceline::cli
