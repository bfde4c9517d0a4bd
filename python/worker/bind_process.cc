// The functions that serve both engines: news for the agent, the watchdog and telemetry.

#include <filesystem>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/os/self.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/runtime/job.h"
#include "paceline/runtime/worker/telemetry.h"
#include "paceline/runtime/worker/watchdog.h"
#include "python/worker/module.h"

namespace paceline::python {
namespace {

using runtime::TelemetrySender;
using runtime::Watchdog;

void tell_agent(int to_agent, const runtime::Event& event) {
  constexpr int kTimeoutMs = 5000;
  const ReleasedGil released;
  os::write_line(to_agent, runtime::to_line(event), kTimeoutMs);
}

std::optional<std::string> read_status(const std::filesystem::path& file) {
  const ReleasedGil released;
  // The file follows the run a moment late. A script in its first step must not read "starting".
  const auto until = std::chrono::steady_clock::now() + std::chrono::seconds(2);
  const auto is_late = [&](const std::string& status) {
    return runtime::is_main_script().has_value() && std::chrono::steady_clock::now() < until &&
           monitoring::field(parse_json_or_null(status, kLocalJson), "phase") == "starting";
  };
  auto status = store::read_file(file.string());
  while (status && is_late(*status)) {
    std::this_thread::sleep_for(std::chrono::milliseconds(20));  // The agent rewrites the file.
    status = store::read_file(file.string());
  }
  return status ? std::optional(*status) : std::nullopt;
}

void bind_agent(nb::module_& module) {
  nb::class_<core::Stop>(module, "Stop", "Why the run has ended for this worker.")
      .def_prop_ro("why", [](const core::Stop& stop) { return decoded(stop.why); })
      .def_prop_ro("exit_code", [](const core::Stop& stop) { return to_int(stop.exit_code); })
      .def_prop_ro(
          "run_exit_code",
          [](const core::Stop& stop) {
            return stop.run_exit_code ? std::optional(to_int(*stop.run_exit_code)) : std::nullopt;
          },
          "Exit code of the whole run, or None if the run goes on.");
  module.def(
      "is_main", &runtime::is_main_script,
      "Says whether this script is the main one now. Returns None until it has joined the run.");
  module.def(
      "status",
      [](const std::filesystem::path& file) {
        const auto status = read_status(file);
        if (!status) raise({.code = Code::Unavailable, .what = "the run is not running"});
        return decoded(*status);
      },
      "file"_a, "Returns the run's status as JSON. The host keeps it in `file`.");
  module.def(
      "report_out_of_memory",
      [](int to_agent, std::uint64_t samples) {
        tell_agent(to_agent, cluster::OutOfMemory{samples});
      },
      "to_agent"_a, "samples"_a, "Tells the agent that a pass over this many samples did not fit.");
  module.def(
      "report_device_failure",
      [](int to_agent, const nb::bytes& error, std::uint64_t training, std::uint64_t step,
         std::uint64_t begin, std::uint64_t end) {
        tell_agent(to_agent, cluster::DeviceFailed{training, step, begin, end});
        tell_agent(to_agent,
                   core::Stop{ExitCode::Failed, cat("its device has failed: ", string_of(error))});
      },
      "to_agent"_a, "error"_a, "training"_a, "step"_a, "begin"_a, "end"_a,
      "Tells the agent that the script ends with an error of its device.");
  module.def(
      "report_refusal",
      [](int to_agent, const nb::bytes& why) {
        tell_agent(to_agent, runtime::Refusal{string_of(why)});
      },
      "to_agent"_a, "why"_a, "Tells the agent that an error of the package has ended the script.");
  using Kind = cluster::ScriptRaised::Kind;
  nb::enum_<Kind>(module, "ExceptionKind")
      .value("AT_START", Kind::AtStart)
      .value("REFUSAL", Kind::Refusal)
      .value("OTHER", Kind::Other);
  module.def(
      "report_exception",
      [](int to_agent, Kind kind, const nb::bytes& why) {
        tell_agent(to_agent, cluster::ScriptRaised{kind, string_of(why)});
      },
      "to_agent"_a, "kind"_a, "why"_a, "Tells the agent that an exception ends the script.");
  module.def(
      "report_finished", [](int to_agent) { tell_agent(to_agent, cluster::ScriptFinished{}); },
      "to_agent"_a, "Tells the agent that the script has reached its end by itself.");
  module.def(
      "report_count",
      [](int to_agent, bool is_right) { tell_agent(to_agent, cluster::LoopCounted{is_right}); },
      "to_agent"_a, "is_right"_a, "Tells the agent whether the loop has run each iteration.");
}

void bind_watchdog(nb::module_& module) {
  nb::enum_<Watchdog::Kind>(module, "Activity")
      .value("WAITING", Watchdog::Kind::Waiting)
      .value("LOADING", Watchdog::Kind::Loading)
      .value("COMPUTING", Watchdog::Kind::Computing);
  nb::class_<Watchdog>(module, "Watchdog", nb::never_destruct(),
                       "See paceline/runtime/worker/watchdog.h.")
      .def_static("instance", &Watchdog::instance, nb::rv_policy::reference)
      .def_static("stack_signal", &os::stack_signal)
      // It blocks during a restart, while another thread needs the GIL to give the replica.
      .def("mark", &Watchdog::mark, "activity"_a, kNoGil)
      .def("await_interrupt", &Watchdog::await_interrupt, kNoGil)
      .def("stacks_are_logged", &Watchdog::stacks_are_logged, kNoGil)
      .def("release", &Watchdog::release, kNoGil);
}

void bind_telemetry(nb::module_& module) {
  nb::class_<TelemetrySender>(module, "TelemetrySender", nb::never_destruct(),
                              "See paceline/runtime/worker/telemetry.h.")
      .def_static("instance", &TelemetrySender::instance, nb::rv_policy::reference)
      .def(
          "add",
          [](TelemetrySender& sender, const nb::bytes& name, std::uint64_t step, double value,
             double weight) {
            sender.add({string_of(name), step, value, weight});
          },
          "name"_a, "step"_a, "value"_a, "weight"_a)
      .def(
          "describe",
          [](TelemetrySender& sender, const nb::bytes& device, std::uint64_t memory_bytes,
             std::uint64_t memory_total_bytes, std::uint64_t total_steps, std::uint64_t epoch_steps,
             std::uint64_t first_step, std::uint64_t step_batches) {
            sender.describe({.device = string_of(device),
                             .memory_bytes = memory_bytes,
                             .memory_total_bytes = memory_total_bytes,
                             .total_steps = total_steps,
                             .epoch_steps = epoch_steps,
                             .first_step = first_step,
                             .step_batches = step_batches});
          },
          "device"_a, "memory_bytes"_a, "memory_total_bytes"_a, "total_steps"_a, "epoch_steps"_a,
          "first_step"_a, "step_batches"_a)
      .def("flush", &TelemetrySender::flush, kNoGil);
}

}  // namespace

void bind_process(nb::module_& module) {
  bind_agent(module);
  bind_watchdog(module);
  bind_telemetry(module);
}

}  // namespace paceline::python
