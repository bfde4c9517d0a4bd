#pragma once

#include <cstddef>
#include <deque>
#include <memory>
#include <string>

#include <nanobind/nanobind.h>

#include "paceline/algo/sync/policy_base.h"

namespace paceline::python {

// A policy written in Python: an object with `spec` and the methods `_joined`, `_pushed`, `_left`
// and
// `_away` of paceline/sync.py, which give a decision as a tuple. Their exceptions come out as
// nanobind::python_error, with a note of the events that led to them. The caller holds the
// interpreter's lock.
class PythonRule final : public sync::PolicyBase {
 public:
  explicit PythonRule(nanobind::object rule) : rule_(std::move(rule)) {}
  std::string spec() const override;
  bool reserves_slots() const override;

 private:
  sync::Decision joined(WorkerId worker, Time now) override;
  sync::Decision pushed(const PushId& push, Time now) override;
  sync::Decision left(WorkerId worker, Time now) override;
  sync::Decision away(WorkerId worker, Time now) override;

  template <typename... Arguments>
  sync::Decision ask(const sync::Event& event, const char* method, Arguments... arguments);
  std::string told() const;

  nanobind::object rule_;
  std::deque<sync::Event> events_;  // the last kRemembered
};

// The same, but a broken contract raises paceline.ContractError instead of ending the process.
class WatchedRule final : public sync::SyncPolicy {
 public:
  explicit WatchedRule(nanobind::object rule) : rule_(std::move(rule)) {}
  std::string spec() const override { return rule_.spec(); }
  bool reserves_slots() const override { return rule_.reserves_slots(); }
  sync::Decision step(const sync::Event& event) override;

 private:
  PythonRule rule_;
};

// made: a policy's spelling, or an object for WatchedRule.
std::unique_ptr<sync::SyncPolicy> adopt(nanobind::object made);

}  // namespace paceline::python
