// `paceline demo` trains one C++ model under the algorithms of both theses, and compares the runs.

#include <chrono>
#include <cstdio>
#include <filesystem>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/demo_run.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/dashboard/dashboard.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/outcome_text.h"
#include "paceline/monitoring/report/table.h"
#include "paceline/os/events.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/catalog/data.h"

namespace paceline::cli {
namespace {

constexpr std::uint32_t kDemoImages = 12'800;
constexpr std::uint32_t kDemoStepMs = 20;
constexpr std::uint64_t kDemoBatch = 32;
constexpr std::uint64_t kDemoSlowdown = 3;  // Step time of the last worker, relative to the others.
constexpr std::size_t kDemoBaseline = 1;    // Index of BSP in demo_runs().
// Without a stall, ASP's gradients are no older than those of the other policies.
constexpr DemoFault kDemoStall{.progress = 0.1, .worker = 0, .stall = std::chrono::seconds(1)};
constexpr DemoFault kDemoDeath{.progress = 0.55, .worker = 1};

// All runs share these settings. BSP learns no better at half or twice this learning rate.
constexpr const char* kDemoModel = R"(model.name = "mlp"
optimizer.lr = 0.05
optimizer.momentum = 0.9
optimizer.schedule = { name = "cosine", warmup = 0.05 }
cluster.workers = 4
cluster.servers = 1
cluster.restarts = 0
)";

struct DemoTask {
  std::string data_folder;  // Folder of Fashion-MNIST. Empty for generated data.
  std::uint64_t samples = 0;
  std::uint64_t step_ms = 0;  // Time of a batch on a fast worker.
};

std::vector<DemoRun> demo_runs(const DemoTask& task) {
  return {
      // The single worker computes the batches of all four, so it makes the same updates as BSP.
      {"one fast worker",
       {"--sync=bsp", "--set=cluster.workers=1", cat("--set=train.batch_size=", 4 * kDemoBatch),
        cat("--set=cluster.step_floor_ms=[", 4 * task.step_ms, "]")}},
      {"BSP", {"--sync=bsp"}, {kDemoStall}},
      {"ASP", {"--sync=asp"}, {kDemoStall}},
      {"SSP", {"--sync=ssp:3"}, {kDemoStall}},
      {"DynamicSSP", {"--sync=dssp:3-15"}, {kDemoStall}},
      {"ElasticBSP", {"--sync=elastic_bsp:15"}, {kDemoStall}},
      {"gradient code", {"--code=frc:s=1", "--compression=lowrank"}, {kDemoStall, kDemoDeath}},
  };
}

Result<DemoTask> demo_task(const DemoArgs& args) {
  DemoTask task{.samples = std::uint64_t{args.epochs} * args.images.value_or(kDemoImages),
                .step_ms = args.step_floor_ms.value_or(kDemoStepMs)};
  if (args.data == "generated") return task;
  const trainers::DataSource& source = **trainers::find_data("fashion_mnist");
  const std::string folder = args.data.empty() ? source.default_path : args.data;
  const Status found = trainers::check_files(source, folder);
  if (found) task.data_folder = store::absolute_path(folder);
  if (!found && !args.data.empty()) return fail_at(found.error(), "--data");
  return task;
}

std::string demo_config(const DemoTask& task) {
  const std::uint64_t fast = task.step_ms;
  std::string toml = kDemoModel;
  const auto set = [&](const char* key, const monitoring::Json& value) {
    toml += cat(key, " = ", monitoring::json_line(value), "\n");
  };
  set("cluster.step_floor_ms", {fast, fast, fast, kDemoSlowdown * fast});
  set("data.name", task.data_folder.empty() ? "synthetic" : "fashion_mnist");
  set("data.path", task.data_folder);
  set("train.samples", task.samples);
  set("train.batch_size", kDemoBatch);
  set("train.eval_every_samples", task.samples / 5);
  return toml;
}

// Says what the reader must know to judge the results.
std::string demo_conditions(const DemoTask& task) {
  const char* const data =
      task.data_folder.empty()
          ? "generated data. For Fashion-MNIST, install Debian's dataset-fashion-mnist or give "
            "--data DIR"
          : "Fashion-MNIST";
  return cat("Each run trains a small network on ", task.samples, " samples of ", data,
             ". The workers are real processes on this machine, and their speeds are emulated: a "
             "batch takes at least ",
             task.step_ms, " ms on three workers, and ", kDemoSlowdown * task.step_ms,
             " ms on the fourth. In each run of four workers, a fast one stalls for ",
             to_seconds(*kDemoStall.stall), " s.");
}

// Makes runs/demo-N, or a temporary folder if the current one is read-only.
Result<std::filesystem::path> make_demo_folder() {
  std::error_code error;
  std::filesystem::create_directory("runs", error);
  const std::string temporary = std::filesystem::temp_directory_path(error) / "paceline-demo-";
  for (const std::string& prefix : {store::absolute_path("runs/demo-"), temporary}) {
    error.clear();
    for (int number = 1; !error; ++number) {
      if (std::filesystem::create_directory(cat(prefix, number), error)) return cat(prefix, number);
    }
  }
  return fail(Code::Refused, cat("cannot make a folder for the runs: ", error.message()),
              "start the demo in a writable folder");
}

// The speed-up compares the times for the same samples. The curves end flat, so noise would decide
// the time to an accuracy.
std::string demo_table(const monitoring::Json& runs) {
  constexpr auto kRight = monitoring::Table::Align::Right;
  monitoring::Table table({{"method"},
                           {"time", kRight},
                           {"speed-up vs. BSP", kRight},
                           {"max staleness", kRight},
                           {"test accuracy", kRight},
                           {"traffic", kRight}});
  const double baseline = monitoring::number(runs[kDemoBaseline]["summary"], "seconds").value_or(0);
  for (const monitoring::Json& run : runs) {
    const monitoring::Json& summary = run["summary"];
    const double seconds = monitoring::number(summary, "seconds").value_or(0);
    const auto accuracy = monitoring::number(summary, "test_accuracy");
    const auto staleness = monitoring::number(monitoring::field(summary, "staleness"), "max");
    table.add({monitoring::text(run, "label"), cat(fixed(seconds, 1), "s"),
               cat(fixed(baseline / seconds, 2), "x"), staleness ? fixed(*staleness, 0) : "-",
               accuracy ? cat(fixed(100 * *accuracy, 1), "%") : "-",
               bytes_text(monitoring::transferred_bytes(summary))});
  }
  return table.text();
}

// Late and dead workers upload nothing, so the table alone would overstate what the codec saves.
std::string code_savings_note(const monitoring::Json& summary) {
  const monitoring::Json& bytes = monitoring::field(summary, "bytes");
  const double saved = monitoring::number(bytes, "saved").value_or(0);
  const double uncoded = saved + monitoring::transferred_bytes(summary);
  return cat("Lossy low-rank compression saved ", fixed(100 * saved / uncoded, 0),
             "% of its traffic.");
}

// A very short run may end before its faults.
std::string faults_note(const std::vector<DemoResult>& results) {
  std::vector<std::string> spared;
  for (const DemoResult& result : std::span(results).subspan(kDemoBaseline)) {
    if (result.faults.empty()) spared.push_back(result.run.label);
  }
  const bool has_death = results.back().faults.size() > 1;
  return cat(spared.empty() ? "" : cat("These runs ended before their stall: ", join(spared), ". "),
             has_death ? "The gradient code also survived a killed worker."
                       : "The gradient code ended before the demo could kill a worker.");
}

Status show_demo_results(const DemoTask& task, const std::vector<DemoResult>& results,
                         const std::string& file, bool json) {
  std::vector<monitoring::ReportRun> ended;
  monitoring::Json runs = monitoring::Json::array();
  for (const auto& [run, faults] : results) {
    ended.push_back(run);
    runs.push_back({{"label", run.label}, {"faults", faults}, {"summary", run.summary}});
  }
  const std::string fault_note = faults_note(results);
  monitoring::Json data = monitoring::page_data(ended);
  data["description"] = cat(demo_conditions(task), " ", fault_note);
  if (auto ok = store::write_file(file, monitoring::report_html(data)); !ok) return ok;
  if (json) {
    launch::print_json({{"data", task.data_folder.empty() ? "generated" : "fashion_mnist"},
                        {"report", file},
                        {"runs", runs}});
  } else {
    const std::string notes =
        cat("Staleness is the number of updates between a gradient's weights and its own update. ",
            fault_note, " ", code_savings_note(ended.back().summary));
    launch::print(cat("\n", demo_table(runs), "\n", launch::wrapped(notes, 0),
                      "Curves and timelines: ", file, "\n"));
  }
  return {};
}

Status run_demo(const DemoArgs& args) {
  const auto task = demo_task(args);
  if (!task) return fail(task.error());
  const auto folder = make_demo_folder();
  if (!folder) return fail(folder.error());
  const std::filesystem::path config = *folder / "demo.toml";
  if (auto ok = store::write_file(config, demo_config(*task)); !ok) return ok;
  std::fputs(cat(launch::wrapped(demo_conditions(*task), 0), "\n").c_str(),
             args.json ? stderr : stdout);
  std::fflush(stdout);

  const std::vector<DemoRun> runs = demo_runs(*task);
  std::vector<DemoResult> results;
  for (const DemoRun& run : runs) {
    constexpr std::size_t kTitleWidth = 26;
    const std::string number = cat(results.size() + 1);
    const std::string title = padded(cat(number, "/", runs.size(), " ", run.label), kTitleWidth);
    const auto result = train_for_demo(run, config, *folder / number, title);
    if (!result) return fail(result.error());
    results.push_back(*result);
  }
  return show_demo_results(*task, results, *folder / "report.html", args.json);
}

}  // namespace

int cmd_demo(const DemoArgs& args) {
  if (args.images == 0U || args.epochs == 0) {
    return launch::report_error({Code::InvalidArgument, "the demo would train nothing",
                                 "give 1 or more", args.epochs == 0 ? "--epochs" : "--images"},
                                args.json);
  }
  os::Signals signals;  // A stop signal stays pending until the current run has ended.
  const Status ok = run_demo(args);
  if (const auto stops = signals.take(); !stops.empty()) {
    const bool is_ctrl_c = stops.front() == os::StopSignal::Interrupt;
    return to_int(is_ctrl_c ? ExitCode::Interrupted : ExitCode::Terminated);
  }
  return ok ? 0 : launch::report_error(ok.error(), args.json);
}

}  // namespace paceline::cli
