#include "paceline/cli/demo_run.h"

#include <algorithm>
#include <cstdio>
#include <optional>
#include <thread>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/os/events.h"
#include "paceline/os/process.h"
#include "paceline/os/terminal.h"
#include "paceline/runtime/client/control.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {
namespace {

// A terminal redraws the line. A log gets the same bar, one character after another.
class ProgressBar {
 public:
  explicit ProgressBar(const std::string& title) : title_(cat(title, " [")) {
    std::fputs(title_.c_str(), stderr);
  }
  ~ProgressBar() { std::fputs(is_terminal_ ? "\n" : "]\n", stderr); }

  void show(double progress) {
    const std::size_t before = filled_;
    filled_ = std::clamp(static_cast<std::size_t>(progress * kWidth), before, kWidth);
    const std::string text =
        is_terminal_ ? cat("\r", title_, std::string(filled_, '#'),
                           std::string(kWidth - filled_, ' '), "] ", 100 * filled_ / kWidth, "%")
                     : std::string(filled_ - before, '#');
    std::fputs(text.c_str(), stderr);
  }

 private:
  static constexpr std::size_t kWidth = 25;
  const std::string title_;
  const bool is_terminal_ = os::is_terminal(fileno(stderr));
  std::size_t filled_ = 0;
};

// Returns null while the run starts or ends.
std::optional<monitoring::Json> training_status(const store::RunFolder& run) {
  const auto status = runtime::read_join_token(run).and_then(runtime::ask_for_status);
  if (!status || monitoring::text(*status, "phase") != "training") return std::nullopt;
  return std::make_optional(*status);
}

// Returns false if the worker has no process.
bool inject_fault(const DemoFault& fault, const store::RunFolder& run) {
  const std::string file = store::read_file(run.path / "processes.json").value_or("");
  const monitoring::Json listing = parse_json_or_null(file, kLocalJson);
  for (const monitoring::Json& process : monitoring::list(listing, "processes")) {
    if (monitoring::text(process, "role") != "worker") continue;
    if (monitoring::whole_number(process, "rank") != fault.worker) continue;
    const int pid = monitoring::whole_number<int>(process, "pid");
    if (os::child_above(pid) == 0) return false;  // Another program may have this pid by now.
    if (!fault.stall) {
      os::kill_process(pid);
      return true;
    }
    os::suspend_process(pid);
    std::this_thread::sleep_for(*fault.stall);  // BSP makes no progress that could end the stall.
    os::resume_process(pid);
    return true;
  }
  return false;
}

// Waits until the command ends, which the run's own timeouts ensure. Returns the run's time in
// seconds at each injected fault.
Result<std::vector<double>> follow_training(const os::Child& command, const DemoRun& run,
                                            const store::RunFolder& folder, ProgressBar& bar) {
  std::vector<double> injected;
  os::LineReader output(command.out.get());
  while (!output.closed()) {
    if (os::has_stop_signal()) {
      os::terminate_process(command.pid);
      return fail(Code::Cancelled, "the demo was stopped");
    }
    if (const auto status = training_status(folder)) {
      const double progress = monitoring::number(*status, "progress").value_or(0);
      bar.show(progress);
      if (injected.size() < run.faults.size()) {
        const DemoFault& fault = run.faults[injected.size()];
        if (progress >= fault.progress && inject_fault(fault, folder))
          injected.push_back(monitoring::number(*status, "seconds").value_or(0));
      }
    }
    os::await_data({command.out.get()}, std::chrono::milliseconds(200));
    output.read();
  }
  return injected;
}

// The run cannot know who stopped its worker, so its alert suspects the machine. The report's
// events and timeline still show the fault.
void drop_alerts_about(const DemoFault& fault, monitoring::Json& status) {
  if (monitoring::list(status, "alerts").empty()) return;
  std::erase_if(status["alerts"].get_ref<monitoring::Json::array_t&>(),
                [&](const monitoring::Json& alert) {
                  return monitoring::text(alert, "kind") == "lost" &&
                         monitoring::field(alert, "rank") == fault.worker;
                });
}

}  // namespace

Result<DemoResult> train_for_demo(const DemoRun& run, const std::filesystem::path& config,
                                  const std::filesystem::path& folder, const std::string& title) {
  os::ProcessSpec spec{
      .program = os::program_folder() + "/paceline",
      .arguments = {"train", config.string(), "--set", cat("run.dir=", folder.string())},
      .log = folder.string() + ".log"};
  spec.arguments.insert(spec.arguments.end(), run.options.begin(), run.options.end());
  os::adopt_orphans();
  const auto command = os::Child::start(spec);
  if (!command) return fail(command.error());

  ProgressBar bar(title);
  const auto fault_times = follow_training(*command, run, {folder / "latest"}, bar);
  os::end_descendants(std::chrono::seconds(2));
  if (!fault_times) return fail(fault_times.error());

  auto ended = store::find_run(folder, "latest").map(monitoring::read_run);
  if (!ended || monitoring::text(ended->summary, "exit") != "ok") {
    return fail(Code::Unavailable, cat("the run '", run.label, "' failed with this output:\n",
                                       trim(store::read_file(spec.log).value_or(""))));
  }
  bar.show(1);
  ended->label = run.label;
  std::vector<std::string> faults;
  for (std::size_t i = 0; i < fault_times->size(); ++i) {
    const DemoFault& fault = run.faults[i];
    faults.push_back(cat("worker ", fault.worker, fault.stall ? " was frozen" : " was killed"));
    if (!ended->history.is_object()) continue;
    drop_alerts_about(fault, ended->history["status"]);
    // A gradient code hides a short freeze, so the run itself records no event for it.
    ended->history["events"].push_back({{"seconds", (*fault_times)[i]},
                                        {"kind", "alert"},
                                        {"rank", fault.worker},
                                        {"text", cat(faults.back(), " by the demo")}});
  }
  return DemoResult{*ended, faults};
}

}  // namespace paceline::cli
