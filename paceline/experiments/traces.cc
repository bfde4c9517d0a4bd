// This file makes a cluster from the decisions of a run.

#include <algorithm>
#include <map>
#include <optional>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/experiments/cluster_spec.h"
#include "paceline/parameter_server/decision_json.h"

namespace paceline::experiments {
namespace {

std::string name_of(const std::string& file) {
  // A run takes its name from its folder.
  const std::string_view folder = folder_of(file);
  const bool is_run = file.ends_with("/decisions.jsonl") && !folder.empty();
  return std::string(is_run ? folder.substr(folder.rfind('/') + 1) : stem_of(file));
}

// Holds what one worker did in the run.
struct Recorded {
  std::vector<Duration> steps;
  std::optional<Time> released;  // Set from the release to the push.
  bool was_cancelled = false;
  std::vector<PresenceSpec> presence;
};

class Recording {
 public:
  Status add(const parameter_server::DecisionLine& line);
  Result<ClusterSpec> cluster(const std::string& where) &&;

 private:
  double since_start(Time at) const {
    return start_ ? std::max(0.0, to_seconds(at - *start_)) : 0.0;
  }

  std::map<std::uint32_t, Recorded> workers_;
  std::optional<Time> start_;  // time of the first release
  Time last_begun_{};          // latest start of a recorded step
  Time last_{};
};

Status Recording::add(const parameter_server::DecisionLine& line) {
  const sync::Event& event = line.event;
  if (event.now < last_)
    return fail(Code::Corruption, "time goes back here", "were two files put together?");
  last_ = event.now;
  if (const auto* joined = std::get_if<sync::Joined>(&event.what)) {
    std::vector<PresenceSpec>& presence = workers_[joined->worker.value].presence;
    const bool was_cancelled = !presence.empty() && !presence.back().leaves;
    if (!was_cancelled) presence.push_back({.joins = since_start(event.now)});
  } else if (const auto* left = std::get_if<sync::Left>(&event.what)) {
    Recorded& worker = workers_[left->worker.value];
    worker.released.reset();
    if (!worker.presence.empty()) worker.presence.back().leaves = since_start(event.now);
  } else if (const auto* pushed = std::get_if<sync::Pushed>(&event.what)) {
    Recorded& worker = workers_[pushed->push.worker.value];
    if (worker.released && event.now > *worker.released) {
      last_begun_ = std::max(last_begun_, *worker.released);
      worker.steps.push_back(std::min(event.now - *worker.released, sim::kLongestStep));
    }
    worker.released.reset();
  }
  // Nobody knows how long a cancelled step would have taken.
  for (const WorkerId cancelled : line.decision.cancel) {
    workers_[cancelled.value].released.reset();
    workers_[cancelled.value].was_cancelled = true;
  }
  for (const WorkerId released : line.decision.release) {
    if (!start_) start_ = event.now;
    workers_[released.value].released = event.now;
  }
  return {};
}

// Returns the stays in order, without empty ones. A worker that left after the last step had begun
// only ran out of data, so it counts as present to the end.
std::vector<PresenceSpec> tidy(const std::vector<PresenceSpec>& recorded, double end) {
  std::vector<PresenceSpec> presence;
  for (PresenceSpec stay : recorded) {
    if (stay.leaves && *stay.leaves >= end) stay.leaves.reset();
    if (stay.leaves && *stay.leaves <= stay.joins) continue;
    if (!presence.empty() && !presence.back().leaves) continue;
    if (!presence.empty() && stay.joins <= *presence.back().leaves) {
      presence.back().leaves = stay.leaves;
      continue;
    }
    presence.push_back(stay);
  }
  if (presence.empty()) presence.emplace_back();
  return presence;
}

Result<ClusterSpec> Recording::cluster(const std::string& where) && {
  ClusterSpec cluster{.name = name_of(where), .doc = "Recorded."};
  for (auto& [id, worker] : workers_) {
    if (worker.steps.empty() && worker.was_cancelled) {
      return invalid(cat("worker ", id,
                         " was cancelled before each of its pushes: how fast it is, "
                         "the run does not say"),
                     "give one under bsp, asp or ssp", where);
    }
    if (worker.steps.empty()) continue;
    // Only a process's first step is slow, because it allocates memory and the caches are empty.
    const std::size_t cold = worker.steps.size() > 1 ? 1 : 0;
    cluster.workers.push_back({.speed = {.step = sim::trace_of(std::move(worker.steps), cold)},
                               .presence = tidy(worker.presence, since_start(last_begun_))});
  }
  if (!cluster.workers.empty()) return cluster;
  return invalid("no worker pushes in it", "give a run in which each worker made a step", where);
}

}  // namespace

Result<ClusterSpec> cluster_of_run(std::istream& decisions, const std::string& where) {
  Recording recording;
  std::string text;
  for (std::uint64_t number = 1; std::getline(decisions, text); ++number) {
    if (trim(text).empty()) continue;
    const auto line = parameter_server::parse_decision(text);
    const Status added = line ? recording.add(*line) : fail(line.error());
    if (added) continue;
    Error error = added.error();
    error.where = cat(where, ":", number);
    if (!line && decisions.eof()) {
      error.what = "the last line is torn: its end was never written";
      error.fix = "delete this line; those before it are whole";
    } else if (error.fix.empty()) {
      error.fix = "the file is damaged: copy it again from where the run was";
    }
    return fail(std::move(error));
  }
  return std::move(recording).cluster(where);
}

}  // namespace paceline::experiments
