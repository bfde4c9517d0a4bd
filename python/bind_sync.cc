#include <algorithm>
#include <cmath>
#include <deque>
#include <tuple>
#include <vector>

#include <nanobind/nanobind.h>
#include <nanobind/stl/string.h>
#include <nanobind/stl/tuple.h>
#include <nanobind/stl/unique_ptr.h>
#include <nanobind/stl/vector.h>

#include "paceline/base/text.h"
#include "paceline/sync/contract.h"
#include "paceline/sync/policy_base.h"
#include "paceline/sync/registry.h"
#include "paceline/sync/transcript.h"
#include "paceline/sync/zipline.h"
#include "python/errors.h"
#include "python/module.h"

namespace nb = nanobind;

namespace paceline::python {
namespace {

constexpr std::size_t kRemembered = 20;  // events, for the note at an exception

// As paceline/sync.py has them: PushId, and a Decision's fields in order.
using PushTuple = std::tuple<std::uint32_t, Incarnation, Step>;
using DecisionTuple =
    std::tuple<std::vector<std::vector<PushTuple>>, std::vector<PushTuple>,
               std::vector<std::uint32_t>, std::vector<std::uint32_t>, std::string>;

PushId from_python(const PushTuple& push) {
  return {WorkerId{std::get<0>(push)}, std::get<1>(push), std::get<2>(push)};
}
PushTuple to_python(const PushId& push) { return {push.worker.value, push.incarnation, push.step}; }

std::vector<PushId> from_python(const std::vector<PushTuple>& pushes) {
  std::vector<PushId> out;
  for (const PushTuple& push : pushes) out.push_back(from_python(push));
  return out;
}
std::vector<PushTuple> to_python(const std::vector<PushId>& pushes) {
  std::vector<PushTuple> out;
  for (const PushId& push : pushes) out.push_back(to_python(push));
  return out;
}

sync::Decision from_python(DecisionTuple answer) {
  auto& [apply, drop, cancel, release, reason] = answer;
  sync::Decision decision{.drop = from_python(drop), .reason = std::move(reason)};
  for (const auto& pushes : apply) decision.apply.push_back({from_python(pushes)});
  for (const std::uint32_t worker : cancel) decision.cancel.push_back(WorkerId{worker});
  for (const std::uint32_t worker : release) decision.release.push_back(WorkerId{worker});
  return decision;
}
DecisionTuple to_python(const sync::Decision& decision) {
  DecisionTuple out;
  auto& [apply, drop, cancel, release, reason] = out;
  for (const sync::Apply& update : decision.apply) apply.push_back(to_python(update.pushes));
  drop = to_python(decision.drop);
  for (const WorkerId worker : decision.cancel) cancel.push_back(worker.value);
  for (const WorkerId worker : decision.release) release.push_back(worker.value);
  reason = decision.reason;
  return out;
}

Time time_of(double seconds) {
  if (std::isnan(seconds)) throw nb::value_error("now is not a number; give seconds");
  constexpr double kMax = 9.2e9;  // the range of int64 nanoseconds
  return from_seconds(std::clamp(seconds, -kMax, kMax));
}

// Divided, not multiplied by 1e-9: 5.01 and not 5.010000000000001.
double seconds_of(Time time) { return static_cast<double>(time.count()) / 1e9; }

sync::Event event_of(const std::string& kind, const PushTuple& push, double now) {
  const PushId id = from_python(push);
  if (kind == "pushed") return {time_of(now), sync::Pushed{id}};
  if (kind == "left") return {time_of(now), sync::Left{id.worker}};
  if (kind == "away") return {time_of(now), sync::Left{id.worker, true}};
  return {time_of(now), sync::Joined{id.worker}};
}

std::vector<nb::dict> entries() {
  std::vector<nb::dict> all;
  for (const sync::PolicyEntry& entry : sync::policies()) {
    nb::dict fields;
    fields["name"] = entry.name;
    fields["spec"] = entry.spec;
    fields["example"] = entry.example;
    fields["doc"] = entry.doc;
    fields["source"] = entry.source;
    fields["file"] = entry.file;
    all.push_back(fields);
  }
  return all;
}

std::tuple<double, double, double, std::vector<std::uint32_t>> choose(
    const std::vector<std::vector<double>>& ends) {
  if (const Status rising = sync::check_ends(ends); !rising) raise(rising.error());
  auto superstep = sync::zipline(ends);
  return {superstep.barrier, superstep.wait, superstep.total_wait, std::move(superstep.index)};
}

// ---- rules in Python ----

// A policy written in Python is an object with `spec` and the methods `_joined`, `_pushed`, `_left`
// and `_away` of paceline/sync.py, which give a decision as a tuple. Their exceptions come out as
// nb::python_error, with a note of the events that led to them. The caller holds the interpreter's
// lock.
class PythonRule final : public sync::PolicyBase {
 public:
  explicit PythonRule(nb::object rule) : rule_(std::move(rule)) {}
  std::string spec() const override { return nb::cast<std::string>(rule_.attr("spec")); }
  bool reserves_slots() const override { return nb::cast<bool>(rule_.attr("reserves_slots")); }

 private:
  sync::Decision joined(WorkerId worker, Time now) override {
    return ask({now, sync::Joined{worker}}, "_joined", worker.value);
  }
  sync::Decision pushed(const PushId& push, Time now) override {
    return ask({now, sync::Pushed{push}}, "_pushed", push.worker.value, push.incarnation,
               push.step);
  }
  sync::Decision left(WorkerId worker, Time now) override {
    return ask({now, sync::Left{worker}}, "_left", worker.value);
  }
  sync::Decision away(WorkerId worker, Time now) override {
    return ask({now, sync::Left{worker, true}}, "_away", worker.value);
  }

  template <typename... Arguments>
  sync::Decision ask(const sync::Event& event, const char* method, Arguments... arguments) {
    events_.push_back(event);
    if (events_.size() > kRemembered) events_.pop_front();
    try {
      const nb::object answer = rule_.attr(method)(arguments..., seconds_of(event.now));
      DecisionTuple decision;
      if (!nb::try_cast(answer, decision)) {
        decision = nb::cast<DecisionTuple>(rule_.attr("_checked")(method, answer));
      }
      return from_python(std::move(decision));
    } catch (nb::python_error& error) {
      if (nb::hasattr(error.value(), "add_note")) error.value().attr("add_note")(told());
      throw;
    }
  }

  std::string told() const {
    std::string text = "the last events that the policy was told of:";
    for (const sync::Event& event : events_) text += cat("\n    ", to_string(event));
    return text;
  }

  nb::object rule_;
  std::deque<sync::Event> events_;  // the last kRemembered
};

// The same, but a broken contract raises paceline.ContractError instead of ending the process.
class WatchedRule final : public sync::SyncPolicy {
 public:
  explicit WatchedRule(nb::object rule) : rule_(std::move(rule)) {}
  std::string spec() const override { return rule_.spec(); }
  bool reserves_slots() const override { return rule_.reserves_slots(); }

  sync::Decision step(const sync::Event& event) override {
    sync::PolicyBase::Answer answer = rule_.try_step(event);
    const Status kept = answer.status ? rule_.check_progress() : answer.status;
    if (kept) return std::move(answer.decision);
    Error error = kept.error();
    error.what = cat("policy '", spec(), "' breaks the contract: ", error.what, "\n",
                     sync::exchange_text(to_string(event), answer.decision));
    error.fix = "paceline.sync.check_contract() shows the shortest conversation that does";
    raise_contract(error);
  }

 private:
  PythonRule rule_;
};

}  // namespace

std::unique_ptr<sync::SyncPolicy> adopt(nb::object made) {
  if (!nb::isinstance<nb::str>(made)) return std::make_unique<WatchedRule>(std::move(made));
  return value_of(sync::make_policy(nb::cast<std::string>(made)));
}

void bind_sync(nb::module_& module) {
  nb::class_<sync::SyncPolicy>(module, "Machine")
      .def_prop_ro("spec", &sync::SyncPolicy::spec)
      .def("step", [](sync::SyncPolicy& machine, const std::string& kind, const PushTuple& push,
                      double now) { return to_python(machine.step(event_of(kind, push, now))); });
  module.def("adopt", &adopt);
  module.def("policies", &entries);
  module.def("zipline", &choose);
  module.def("event_text", [](const std::string& kind, const PushTuple& push, double now) {
    return to_string(event_of(kind, push, now));
  });
  module.def("decision_text",
             [](DecisionTuple decision) { return to_string(from_python(std::move(decision))); });
  module.def("check_contract", [](nb::callable make, std::uint64_t seed, std::size_t events) {
    const auto fresh = [&]() -> std::unique_ptr<sync::PolicyBase> {
      nb::object made = make();
      if (!nb::isinstance<nb::str>(made)) return std::make_unique<PythonRule>(std::move(made));
      return value_of(sync::make_policy(nb::cast<std::string>(made)));
    };
    if (const Status kept = sync::check_contract(fresh, seed, events); !kept) {
      raise_contract(kept.error());
    }
  });
}

}  // namespace paceline::python
