#include <atomic>
#include <chrono>
#include <future>
#include <optional>
#include <sstream>
#include <stdexcept>
#include <string_view>
#include <thread>
#include <tuple>
#include <utility>
#include <vector>

#include <nanobind/nanobind.h>
#include <nanobind/stl/optional.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/vector.h>

#include "paceline/base/text.h"
#include "paceline/experiments/cluster_spec.h"
#include "paceline/experiments/compare.h"
#include "paceline/experiments/compare_json.h"
#include "paceline/experiments/run_counter.h"
#include "paceline/experiments/training.h"
#include "python/errors.h"
#include "python/module.h"

namespace nb = nanobind;

namespace paceline::python {
namespace {

// Follows the runs of a comparison: says how many are done, and ends them after Ctrl+C.
class Watch {
 public:
  explicit Watch(std::size_t runs) : counter_(runs) {}

  // On the thread of a run.
  void progress(double runs) {
    counter_.add(runs);
    if (std::this_thread::get_id() == caller_) look();
    if (is_stopped_) throw std::runtime_error("stopped");
  }
  // Runs on another thread, while the calling thread listens.
  template <typename Ask>
  auto aside(Ask ask) {
    constexpr auto kLook = std::chrono::milliseconds(100);
    auto answer = std::async(std::launch::async, ask);
    const auto is_ready = [&] {
      const nb::gil_scoped_release release;
      return answer.wait_for(kLook) == std::future_status::ready;
    };
    while (!is_ready()) look();
    if (interrupt_) throw std::move(*interrupt_);
    return answer.get();
  }
  // Runs on this thread, which has the interpreter's lock: a policy is in Python.
  template <typename Ask>
  auto here(Ask ask) {
    try {
      return ask();
    } catch (const std::runtime_error&) {
      if (interrupt_) throw std::move(*interrupt_);
      throw;
    }
  }

 private:
  // Python hears of signals on the calling thread alone.
  void look() {
    if (interrupt_ || PyErr_CheckSignals() == 0) return;
    interrupt_.emplace();
    is_stopped_ = true;
  }

  experiments::RunCounter counter_;
  const std::thread::id caller_ = std::this_thread::get_id();
  std::optional<nb::python_error> interrupt_;
  std::atomic<bool> is_stopped_ = false;
};

using Named = std::tuple<std::string, std::optional<nb::callable>>;

// A file, or "" for the example; and settings, "a.b=value".
using Config = std::optional<std::tuple<std::string, std::vector<std::string>>>;

experiments::Training training_of(const launch::ConfigArgs& args) {
  const auto loaded =
      args.config.empty() ? experiments::example_config(args) : experiments::load_task(args);
  if (!loaded) {
    Error error = loaded.error();
    constexpr std::string_view kOption = "--set ";
    if (error.where.starts_with(kOption)) error.where.replace(0, kOption.size(), "train: ");
    raise(error);
  }
  auto training = experiments::training_of(*loaded, args, [](const store::RunSpec& its) {
    return Result<experiments::MakeSources>(
        invalid(cat(its.model.name, " needs LibTorch, which the simulator in Python lacks"),
                "take softmax, mlp_small or mlp, or `paceline sim --train` with a policy in C++",
                "model.name"));
  });
  return value_of(std::move(training));
}

experiments::Comparison compare(const experiments::ClusterSpec& cluster,
                                const std::vector<Named>& candidates, const Config& train,
                                std::optional<std::uint64_t> steps, std::optional<double> seconds,
                                std::uint64_t seeds, std::uint64_t seed) {
  experiments::Experiment experiment{.cluster = cluster,
                                     .steps = steps,
                                     .seconds = seconds,
                                     .first_seed = seed,
                                     .seeds = seeds,
                                     .pushes = true};
  bool has_python_policy = false;
  for (const auto& [name, make] : candidates) {
    experiment.candidates.push_back({.policy = name});
    if (!make) continue;
    has_python_policy = true;
    experiment.candidates.back().make = [make = *make] { return adopt(make()); };
  }
  if (train) {
    const launch::ConfigArgs args{.config = std::get<0>(*train), .set = std::get<1>(*train)};
    experiment.training = training_of(args);
  }
  Watch watch(candidates.size() * seeds);
  experiment.progress = [&watch](double share) { watch.progress(share); };
  const auto run = [&] { return experiments::compare(experiment, experiments::machine_of(0)); };
  const auto compared = has_python_policy ? watch.here(run) : watch.aside(run);
  if (compared && compared->policies.empty()) raise(compared->failed.front().error);
  return value_of(compared);
}

// A column of all pushes of a policy, as bytes that NumPy reads.
template <typename T>
nb::bytes column(const std::vector<experiments::PushRecord>& pushes,
                 T experiments::PushRecord::*field) {
  std::vector<T> values;
  values.reserve(pushes.size());
  for (const experiments::PushRecord& push : pushes) values.push_back(push.*field);
  return nb::bytes(values.data(), values.size() * sizeof(T));
}

// Returns the index and the error of each policy that has no metrics.
std::vector<std::tuple<std::size_t, std::string>> failed_of(
    const experiments::Comparison& comparison) {
  std::vector<std::tuple<std::size_t, std::string>> failed;
  for (const experiments::FailedPolicy& each : comparison.failed) {
    failed.emplace_back(each.candidate, to_string(each.error));
  }
  return failed;
}

nb::dict pushes_of(const experiments::Comparison& comparison, std::size_t policy) {
  const std::vector<experiments::PushRecord>& pushes = comparison.policies.at(policy).pushes;
  nb::dict columns;
  columns["worker"] = column(pushes, &experiments::PushRecord::worker);
  columns["step"] = column(pushes, &experiments::PushRecord::step);
  columns["start"] = column(pushes, &experiments::PushRecord::start);
  columns["end"] = column(pushes, &experiments::PushRecord::end);
  columns["applied"] = column(pushes, &experiments::PushRecord::applied);
  columns["version"] = column(pushes, &experiments::PushRecord::version);
  columns["staleness"] = column(pushes, &experiments::PushRecord::staleness);
  return columns;
}

}  // namespace

void bind_sim(nb::module_& module) {
  nb::class_<experiments::ClusterSpec>(
      module, "Cluster", "Who computes how fast, over which links, and when who comes and goes.")
      .def_ro("name", &experiments::ClusterSpec::name)
      .def_ro("doc", &experiments::ClusterSpec::doc)
      .def_ro("servers", &experiments::ClusterSpec::servers)
      .def_prop_ro("workers",
                   [](const experiments::ClusterSpec& self) { return self.workers.size(); })
      .def("__repr__", [](const experiments::ClusterSpec& self) {
        return cat("<cluster ", self.name, ": ", self.workers.size(), " workers>");
      });
  module.def("profiles", [] {
    const auto profiles = experiments::profiles();
    return std::vector<experiments::ClusterSpec>(profiles.begin(), profiles.end());
  });
  module.def("equal_cluster", &experiments::equal_cluster);
  module.def("parse_cluster", [](const std::string& text, const std::string& where) {
    return value_of(experiments::parse_cluster(text, where));
  });
  module.def("cluster_of_run", [](const std::string& text, const std::string& where) {
    std::istringstream lines(text);
    return value_of(experiments::cluster_of_run(lines, where));
  });
  nb::class_<experiments::Comparison>(module, "Result")
      .def_prop_ro(
          "json",
          [](const experiments::Comparison& self) { return experiments::to_json(self).dump(); })
      .def_prop_ro("failed", &failed_of)
      .def("pushes", &pushes_of);
  module.def("compare", &compare, nb::arg("cluster"), nb::arg("candidates"),
             nb::arg("train").none(), nb::arg("steps").none(), nb::arg("seconds").none(),
             nb::arg("seeds"), nb::arg("seed"));
}

}  // namespace paceline::python
