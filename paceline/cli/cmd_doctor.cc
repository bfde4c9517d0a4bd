// `paceline doctor` finds problems on this machine, or between it and a run.

#include <algorithm>
#include <cstdio>
#include <string>
#include <vector>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/live_run.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/python.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/os/process.h"
#include "paceline/runtime/client/control.h"

namespace paceline::cli {
namespace {

using monitoring::Json;

// Prints the versions that a script would use, as a line of JSON.
constexpr const char* kLook = R"(
import json, platform
found = {"python": platform.python_version()}
import torch
found |= {"torch": torch.__version__, "gpus": getattr(torch, "accelerator", torch.cuda).device_count()}
import paceline
found["paceline"] = paceline.__file__
print(json.dumps(found))
)";

constexpr const char* kListPatches = R"(
import json, paceline._patches
print(json.dumps({"patches": paceline._patches.describe()}))
)";

struct Finding {
  bool is_good = true;
  std::string what;
  std::string fix = {};
  Json trainings = {};  // The rows of the table in `what`.
};

// Runs Python with these arguments, and returns the JSON object in the last line of its output.
Result<Json> ask_python(const std::string& arguments) {
  const auto python = launch::find_python();
  if (!python) return fail(python.error());
  std::FILE* const output =
      popen(cat(launch::quoted(*python), " ", arguments, " 2>&1").c_str(), "re");
  if (output == nullptr) return fail(Code::Refused, cat(*python, " cannot be started"));
  std::string text;
  for (int c = std::fgetc(output); c != EOF; c = std::fgetc(output)) text += static_cast<char>(c);
  const bool is_good = pclose(output) == 0;
  const std::string_view last = split(trim(text), '\n').back();
  if (!is_good) {
    return fail(
        Code::NotFound, cat(*python, ": ", last),
        "activate the environment that has PyTorch and Paceline, or install what is missing");
  }
  Json found = parse_json_or_null(last, kLocalJson);
  if (found.is_object()) return found;
  return fail(Code::Corruption, cat(*python, " printed something unexpected: ", last),
              "set PACELINE_PYTHON to a Python that has PyTorch and Paceline");
}

Finding look_at_python() {
  const auto found = ask_python(cat("-c ", launch::quoted(launch::isolated_code(kLook))));
  if (!found) return {false, found.error().what, found.error().fix};
  return {true,
          cat("Python ", found->value("python", ""), ", PyTorch ", found->value("torch", ""), ", ",
              found->value("gpus", 0), " GPUs, Paceline in ", found->value("paceline", ""))};
}

// Trains some steps on this machine's device, with and without Paceline.
Finding look_at_training(bool has_all_cases) {
  if (has_all_cases) std::fputs("The trainings take some minutes.\n", stderr);
  const auto found = ask_python(
      cat("-c ", launch::quoted(launch::isolated_module("paceline.doctor")), " ",
          launch::quoted(cat(os::program_folder(), "/paceline")), has_all_cases ? " --train" : ""));
  if (!found) return {false, found.error().what, found.error().fix};
  return {found->value("good", false), found->value("what", ""), found->value("fix", ""),
          found->value("trainings", Json())};
}

// Returns the registry of python/paceline/_patches/__init__.py. It is empty if Python fails.
Json list_patches() {
  const auto found = ask_python(cat("-c ", launch::quoted(launch::isolated_code(kListPatches))));
  return found ? found->value("patches", Json::array()) : Json::array();
}

void print_patches(const Json& patches) {
  if (!patches.empty()) launch::print("In a worker, Paceline replaces these functions:\n\n");
  for (const Json& patch : patches) {
    launch::print(cat(patch.value("target", ""), ": ", patch.value("names", ""), "\n       ",
                      patch.value("reason", ""), " Tested with ", patch.value("package", ""), " ",
                      patch.value("tested", ""), ".\n"));
  }
  if (!patches.empty()) launch::print("\n");
}

std::vector<Finding> look_at_run(const net::JoinToken& run) {
  const auto status = runtime::ask_for_status(run);
  if (!status) return {{false, status.error().what, status.error().fix}};
  const auto link = runtime::measure_link(run);
  if (!link) return {{false, to_string(link.error())}};
  std::vector<Finding> findings{{true, cat("the run ", status->value("run", ""), " at ",
                                           run.address, " answers: ", status->value("phase", ""))}};
  const double rate = link->bytes_per_second;
  findings.push_back({true, cat("the link has ", to_string(*link),
                                ": sending a model of 100 MB takes ", fixed(1e8 / rate, 0), " s")});
  if (status->value("protocol", 0U) != protocol::kProtocolVersion) {
    findings.push_back(
        {false, "the run has another version of Paceline", "install the same on both"});
  }
  return findings;
}

}  // namespace

int cmd_doctor(const DoctorArgs& args) {
  launch::set_package_path();
  std::vector<Finding> findings{look_at_python()};
  const bool has_run = !args.key.empty() || !launch::variable(launch::kJoinVariable).empty();
  if ((args.train || !has_run) && findings.front().is_good)
    findings.push_back(look_at_training(args.train));
  if (has_run) {
    const auto key = read_token(args.key);
    if (!key) return launch::report_error(key.error(), args.json);
    for (Finding& finding : look_at_run(*key)) findings.push_back(std::move(finding));
  }
  const bool is_good = std::ranges::all_of(findings, &Finding::is_good);
  if (args.json) {
    const Json list = monitoring::list_of(findings, [](const Finding& each) -> Json {
      return {{"good", each.is_good},
              {"what", each.what},
              {"fix", monitoring::or_null(each.fix)},
              {"trainings", each.trainings}};
    });
    launch::print_json({{"good", is_good}, {"findings", list}, {"patches", list_patches()}});
  } else {
    if (!has_run && !args.train) print_patches(list_patches());
    for (const Finding& each : findings) {
      launch::print(cat(each.is_good ? "good   " : "wrong  ", each.what,
                        each.fix.empty() ? "" : cat("\n       ", each.fix), "\n"));
    }
  }
  return is_good ? 0 : 5;
}

}  // namespace paceline::cli
