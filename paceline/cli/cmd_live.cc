// The commands `status`, `scale` and `stop` reach a live run from any of its machines.

#include <chrono>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/output.h"
#include "paceline/report/json_field.h"
#include "paceline/report/summary.h"
#include "paceline/report/table.h"
#include "paceline/report/throughput.h"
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

std::string status_text(const report::Json& status) {
  using report::Table;
  const bool is_split = !report::field(status, "mode").is_null();
  Table table({{"worker", Table::Align::Right},
               {"host"},
               {"state"},
               {"steps", Table::Align::Right},
               {"a second", Table::Align::Right},
               {is_split ? "share" : "alone", Table::Align::Right}});
  const auto cell = [](std::optional<double> value, double factor, int digits, const char* unit) {
    return value ? cat(fixed(factor * *value, digits), unit) : "-";
  };
  for (const report::Json& worker : status.at("workers")) {
    table.add({cat(worker.value("rank", 0)), worker.value("host", ""),
               report::field(worker, "sits_out") == true ? "sits out" : worker.value("state", ""),
               cat(worker.value("steps", 0)), fixed(worker.value("steps_per_second", 0.0), 1),
               is_split ? cell(report::number(worker, "share"), 100, 0, " %")
                        : cell(report::number(worker, "steps_per_second_alone"), 1, 1, "")});
  }
  const std::string phase = status.value("phase", "");
  std::string text = cat(
      status.value("run", ""), ": ", phase, phase == "training" ? " for " : "; it has trained for ",
      fixed(status.value("seconds", 0.0), 0), " s\n", report::throughput_text(status), "\n");
  if (const std::string reason = report::text(status, "reason"); !reason.empty())
    text += reason + "\n";
  text += "\n" + table.text();
  if (const auto sum = report::number(status, "sum_of_parts")) {
    text += cat("\n", fixed(*sum, 2), " of the sum of the parts\n");
  }
  for (const std::string& alert : report::alert_lines(status)) text += cat("! ", alert, "\n");
  if (const std::string problem = report::text(status, "checkpoint_problem"); !problem.empty())
    text += cat("! the last checkpoint was not written: ", problem, "\n");
  return text;
}

}  // namespace

int cmd_status(const ShowArgs& args) {
  const auto status =
      ask_run(args, [](const net::JoinToken& run) { return runtime::ask_for_status(run); });
  if (!status) return report_error(status.error(), args.json);
  args.json ? print_json(*status) : print(status_text(*status));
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
