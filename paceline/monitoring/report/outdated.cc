#include "paceline/monitoring/report/outdated.h"

#include <vector>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::monitoring {
namespace {

// The status may come from a peer, so a list may have anything.
template <typename Change>
void change_each_object(Json& status, const char* name, Change change) {
  if (!field(status, name).is_array()) return;
  for (Json& each : status[name]) {
    if (each.is_object()) change(each);
  }
}

void forget_worker_states(Json& status, const Outdated& outdated) {
  change_each_object(status, "workers", [&](Json& worker) {
    worker["heard_seconds"] = nullptr;
    if (field(worker, "present") == false) return;
    worker["state"] = outdated.reached.contains(text(worker, "host")) ? "waiting" : "unknown";
  });
}

// Returns the partitions that no reached host holds. The count is unknown in an election, and if
// the status has not listed all hosts of a partition.
std::vector<std::string> recount_copies(Json& status, const Outdated& outdated) {
  std::vector<std::string> missing;
  change_each_object(status, "partitions", [&](Json& partition) {
    const bool is_known = outdated.cause == Outdated::Cause::NoMajority &&
                          list(partition, "hosts").size() == whole_number(partition, "copies");
    Json hosts = Json::array();
    for (const Json& host : list(partition, "hosts")) {
      if (host.is_string() && outdated.reached.contains(host.get<std::string>()))
        hosts.push_back(host);
    }
    if (is_known && hosts.empty()) missing.push_back(text(partition, "name"));
    partition["copies"] = is_known ? Json(hosts.size()) : Json();
    partition["hosts"] = std::move(hosts);
    partition["computed_by"] = Json::array();
  });
  return missing;
}

Json active_alert(const char* kind, const std::string& text, const std::string& fix, double at) {
  return {{"kind", kind}, {"rank", nullptr},  {"machine", nullptr}, {"text", text},
          {"fix", fix},   {"at_seconds", at}, {"step", nullptr},    {"active", true}};
}

}  // namespace

Outdated silence_since(double since, double age_seconds) {
  return {.text = "the run's coordinator sends no status to this machine",
          .fix = "Check the leader's machine and its network",
          .since = since,
          .age_seconds = age_seconds};
}

void mark_as_waiting(Json& status) {
  if (!status.is_object()) return;
  status["phase"] = "waiting";
  for (const char* name : {"steps_per_second", "samples_per_second", "sum_of_parts", "speedup",
                           "seconds_left", "advice"}) {
    status[name] = nullptr;
  }
  change_each_object(status, "workers", [](Json& worker) {
    for (const char* name : {"steps_per_second", "steps_per_second_alone", "samples_per_second"})
      worker[name] = nullptr;
  });
}

void mark_as_outdated(Json& status, const Outdated& outdated) {
  if (!status.is_object()) return;
  mark_as_waiting(status);
  if (outdated.cause == Outdated::Cause::Silence) status["phase"] = "silent";
  const double older = outdated.age_seconds - number(status, "age_seconds").value_or(0);
  status["age_seconds"] = outdated.age_seconds;
  if (const auto age = number(status, "checkpoint_age_seconds"))
    status["checkpoint_age_seconds"] = *age + older;
  forget_worker_states(status, outdated);
  const std::vector<std::string> missing = recount_copies(status, outdated);

  // These alerts describe who answers, and predict what the coordinator will do about it.
  Json alerts = Json::array();
  for (const Json& alert : list(status, "alerts")) {
    static const std::set<std::string> kOfThePresent{"silent",   "last_copy", "partition",
                                                     "majority", "holder",    "outdated"};
    if (field(alert, "active") == false || !kOfThePresent.contains(text(alert, "kind")))
      alerts.push_back(alert);
  }
  const char* const kind = outdated.cause == Outdated::Cause::NoMajority ? "majority" : "outdated";
  alerts.push_back(active_alert(kind, outdated.text, outdated.fix, outdated.since));
  if (!missing.empty()) {
    alerts.push_back(
        active_alert("partition", cat("no host in reach holds ", core::name_partitions(missing)),
                     "The run needs a host with that data, also after a resume", outdated.since));
  }
  status["alerts"] = std::move(alerts);
}

}  // namespace paceline::monitoring
