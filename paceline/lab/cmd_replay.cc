// The `replay` command checks that the policy repeats the recorded decisions of a live run.

#include <fstream>
#include <string>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/cli/output.h"
#include "paceline/core/ps/coordinator/coordinator.h"
#include "paceline/core/ps/push/coded/coded_bsp.h"
#include "paceline/lab/commands.h"
#include "paceline/lab/replay.h"
#include "paceline/report/summary.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

namespace paceline::lab {
namespace {

using Json = nlohmann::ordered_json;

Result<Json> replayed(const ReplayArgs& args) {
  const auto folder = store::find_run(args.dir, args.run);
  if (!folder) return fail(folder.error());
  const auto config = store::read_run_spec(folder->config().string());
  if (!config) return fail(config.error());
  std::ifstream file(folder->decisions());
  if (!file) {
    return fail(Code::NotFound, "there is no such file", "was the run's folder copied whole?",
                folder->decisions().string());
  }
  const core::ps::CoordinatorOptions options = store::coordinator_options(*config);
  std::uint64_t local_steps = options.local_steps;
  std::string spec = config->sync.policy;
  // The run may have chosen its local steps, and its script may have chosen the policy.
  const auto summary = report::read_summary(*folder);
  if (summary && !summary->at("policy").is_string()) {
    return fail(Code::InvalidArgument,
                "this run has split batches, so no policy has decided anything",
                "`paceline show` says what the run has chosen", folder->name());
  }
  if (summary) {
    local_steps = summary->value("local_steps", std::uint64_t{1});
    spec = summary->value("policy", spec);
  } else if (local_steps == 0) {
    return fail(summary.error());
  }
  const auto policy = core::ps::coded::make_run_policy(spec, options.code, options.workers,
                                                       options.seed, local_steps);
  if (!policy) return fail(policy.error());
  const auto result = replay(file, **policy, folder->decisions().string());
  if (!result) return fail(result.error());
  return Json{{"run", folder->name()},
              {"policy", spec},
              {"decisions", result->decisions},
              {"difference", result->difference == 0 ? Json(nullptr) : Json(result->difference)},
              {"recorded", result->difference == 0 ? Json(nullptr) : Json(result->recorded)},
              {"decided", result->difference == 0 ? Json(nullptr) : Json(result->decided)}};
}

std::string in_words(const Json& out) {
  std::string text = cat(out["policy"].get<std::string>(), ": ",
                         out["decisions"].get<std::uint64_t>(), " decisions, ");
  if (out["difference"].is_null()) {
    text += "all made again\n";
  } else {
    text += cat("line ", out["difference"].get<std::uint64_t>(), " differs\n  recorded ",
                out["recorded"].get<std::string>(), "\n  decided  ",
                out["decided"].get<std::string>(), "\n");
  }
  return text;
}

}  // namespace

int cmd_replay(const ReplayArgs& args) {
  const auto out = replayed(args);
  if (!out) return report_error(out.error(), args.json);
  if (args.json) {
    print_json(*out);
  } else {
    print(in_words(*out));
  }
  return (*out)["difference"].is_null() ? 0 : 1;
}

}  // namespace paceline::lab
