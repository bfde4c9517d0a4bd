#include "paceline/monitoring/report/observer/advice.h"

#include <algorithm>
#include <map>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/lockstep/planner/choice.h"
#include "paceline/monitoring/report/run_state.h"

namespace paceline::monitoring {
namespace {

std::string_view family_of(std::string_view policy) { return policy.substr(0, policy.find(':')); }

double seconds_in(const Json& worker, const char* state) {
  return number(field(worker, "seconds"), state).value_or(0);
}

// Returns null if no worker has waited much less than the others.
const Json* straggler_of(const Json& workers) {
  const Json* found = nullptr;
  double min_waiting = 1;
  double max_waiting = 0;
  for (const Json& worker : workers) {
    const double waiting = seconds_in(worker, "waiting");
    const double all = waiting + seconds_in(worker, "computing") + seconds_in(worker, "sending");
    if (all <= 0 || field(worker, "present") == false) continue;
    max_waiting = std::max(max_waiting, waiting / all);
    if (waiting / all < min_waiting)
      std::tie(min_waiting, found) = std::pair(waiting / all, &worker);
  }
  return min_waiting < max_waiting / 2 ? found : nullptr;
}

std::string advice_on_waiting(const Json& status) {
  const Json& workers = list(status, "workers");
  double all = 0;
  double idle = 0;
  for (const Json& worker : workers) {
    all += seconds_in(worker, "waiting");
    if (field(worker, "idle") == true) idle += seconds_in(worker, "waiting");
  }
  const double waited =
      number(field(status, "time"), "waiting").value_or(0) * number(status, "seconds").value_or(0);
  if (number(status, "partition_wait_seconds") > waited / 2)
    return ", mostly because some partition had no host: more copies make that less likely";
  const std::string reason = text(status, "reason");
  if (const auto hint = reason.find(lockstep::kWholeBatchHint); hint != std::string::npos)
    return cat(", because the batch cannot be divided. ", reason.substr(hint));
  if (reason.find("cannot be divided") != std::string::npos)  // A warning has named the edit.
    return ", because the batch cannot be divided";
  if (idle > all / 2 && !list(status, "partitions").empty())
    return ", mostly because some are idle: more partitions would give them work";
  if (idle > all / 2) {
    return ", mostly because some are idle: a larger batch would give them work, but changes the "
           "training";
  }
  const Json* const straggler = straggler_of(workers);
  const std::string whom =
      straggler != nullptr ? cat(", mostly for ", worker_name(*straggler)) : "";
  const std::string policy = text(status, "policy");
  const std::string_view family = family_of(policy);
  if (text(status, "code") != "none" && !list(status, "partitions").empty()) {
    return cat(whom, ": each step needs all partitions, so give each one a copy on a fast host");
  }
  if (text(status, "code") != "none") {
    return cat(whom, ": a code with a larger s waits for fewer workers");
  }
  if (!list(status, "partitions").empty() && family == "bsp") {
    return cat(whom,
               ": with `--code frc:s=1`, the first of two hosts with the same partitions counts");
  }
  if (straggler != nullptr && field(status, "mode").is_null() &&
      (family == "bsp" || family == "ssp")) {
    return cat(whom, ": with `--sync elastic_bsp`, fast workers make more steps instead");
  }
  return cat(whom, ": they synchronize less often with a larger batch, which changes the training");
}

// A policy may hide a slow worker, because nobody waits for it.
std::string slowest_worker_text(const Json& status) {
  constexpr double kMinSlowdown = 2;
  if (text(status, "code") != "none" || !list(status, "partitions").empty()) return {};
  std::multimap<double, const Json*> by_speed;  // In samples per second, if it never waited.
  for (const Json& worker : list(status, "workers")) {
    const double steps = number(worker, "steps_per_second").value_or(0);
    const double alone = number(worker, "steps_per_second_alone").value_or(0);
    const double samples = number(worker, "samples_per_second").value_or(0);
    if (steps > 0 && alone > 0 && samples > 0) by_speed.emplace(alone * samples / steps, &worker);
  }
  if (by_speed.empty()) return {};
  const double slowdown = by_speed.rbegin()->first / by_speed.begin()->first;
  if (slowdown < kMinSlowdown) return {};
  return cat(" The straggler is ", worker_name(*by_speed.begin()->second), ", which is ",
             fixed(slowdown, 1), " times slower than the fastest worker.");
}

std::string advice_on_time(const Json& status, const AdviceSettings& settings) {
  constexpr double kMinSeconds = 3;
  constexpr double kBusy = 0.85;
  const Json& time = field(status, "time");
  if (!time.is_object() || number(status, "seconds") < kMinSeconds) return {};
  const auto share = [&](const char* name) { return number(time, name).value_or(0); };
  const auto part = [&](const char* name) { return cat(fixed(100 * share(name), 0), "%"); };
  if (list(status, "workers").size() == 1) {
    return settings.is_script
               ? "One worker trains alone: to add machines, start with `paceline run --open`."
               : "One worker trains alone: to add more, raise `cluster.workers`.";
  }
  const auto is_present = [](const Json& worker) { return field(worker, "present") != false; };
  if (field(status, "phase") == "training" &&
      std::ranges::count_if(list(status, "workers"), is_present) == 1) {
    return "Only one worker is in the run now: the others have left, or have not joined yet.";
  }
  if (share("computing") >= kBusy) {
    return cat("The workers compute ", part("computing"),
               " of the time, so other settings would gain little.");
  }
  const double behind = share("late") + share("catching_up");
  const double worst = std::max({share("sending"), share("waiting"), share("away"), behind});
  // A stall also makes the others wait, until they take over.
  if (behind == worst || (share("waiting") == worst && behind > worst / 3)) {
    return cat("Late workers lose ", fixed(100 * behind, 0),
               "% of all workers' time: check what else uses their machines and their network.");
  }
  if (share("waiting") == worst) {
    return cat("The workers wait ", part("waiting"), " of the time", advice_on_waiting(status),
               ".");
  }
  if (share("sending") == worst) {
    return cat("The workers send and receive ", part("sending"), " of the time: try ",
               how_to_send_less(settings), ".");
  }
  return cat("The workers are away ", part("away"),
             " of the time, because some have left or were lost: bring their machines back.");
}

}  // namespace

std::string policy_reason(std::string_view policy, bool is_coded) {
  constexpr std::pair<std::string_view, std::string_view> kRules[] = {
      {"bsp", "the workers synchronize before each update"},
      {"asp", "nobody waits for another worker"},
      {"ssp", "a worker waits when it is too far ahead of the slowest one"},
      {"dssp", "a worker waits when another worker's gradient would become too stale"},
      {"elastic_bsp", "fast workers make more steps than slow ones between two barriers"},
      {"ringmaster", "nobody waits, and the servers drop gradients that are too stale"},
      {"k_sync", "each update takes the first gradients that arrive"},
      {"backup", "nobody waits for the slowest workers"}};
  std::string reason = cat("the workers push their gradients under the policy ", policy);
  for (const auto& [family, rule] : kRules) {
    if (family != family_of(policy)) continue;
    reason += cat(": ", is_coded ? "a gradient code replaces the slowest workers" : rule);
  }
  return reason;
}

std::string how_to_send_less(const AdviceSettings& settings) {
  return cat("a larger batch (which changes the training)",
             settings.has_network ? " or a faster network" : "");
}

std::string advice(const Json& status, const AdviceSettings& settings) {
  const std::string on_time = advice_on_time(status, settings);
  return on_time.empty() ? "" : on_time + slowest_worker_text(status);
}

}  // namespace paceline::monitoring
