#include "paceline/monitoring/report/stalls.h"

#include <algorithm>
#include <vector>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"

namespace paceline::monitoring {
namespace {

// Returns words such as "workers 1 and 2". It only counts the workers of a long list.
std::string ranks_text(std::vector<std::string> ranks) {
  constexpr std::size_t kMaxNamed = 6;
  if (ranks.empty()) return "the others";
  if (ranks.size() > kMaxNamed) return cat(ranks.size(), " workers");
  const std::string last = ranks.back();
  ranks.pop_back();
  return ranks.empty() ? cat("worker ", last) : cat("workers ", join(ranks), " and ", last);
}

}  // namespace

Json stall_json(const core::Stall& stall) {
  return {{"rank", stall.worker.value},
          {"at_seconds", to_seconds(stall.at)},
          {"step", stall.step},
          {"substitutes", list_of(stall.substitutes, [](WorkerId worker) { return worker.value; })},
          {"late_seconds", stall.away ? Json(to_seconds(*stall.away)) : Json()},
          {"cost_seconds", to_seconds(stall.cost)}};
}

Json lateness_json(const core::WorkerStats& worker) {
  return {{"machine", or_null(worker.machine)},
          {"stalls", worker.late.stalls},
          {"late_seconds", to_seconds(worker.late.away)},
          {"cost_seconds", to_seconds(worker.late.cost)},
          {"replayed_steps", worker.late.replayed_steps},
          {"copies", worker.late.copies},
          {"takeovers", worker.late.stood_in}};
}

std::string stalls_text(const Json& training) {
  const Json& workers = list(training, "lateness");
  const auto total = [&](const char* name) {
    double sum = 0;
    for (const Json& worker : workers) sum += number(worker, name).value_or(0);
    return sum;
  };
  const bool has_one_machine = std::ranges::all_of(workers, [&](const Json& worker) {
    return field(worker, "machine") == field(workers.front(), "machine");
  });
  const auto ranks_with = [&](const char* name) {
    std::vector<std::string> ranks;
    for (std::size_t rank = 0; rank < workers.size(); ++rank) {
      const std::string machine = has_one_machine ? "" : printable(text(workers[rank], "machine"));
      if (number(workers[rank], name) > 0)
        ranks.push_back(cat(rank, machine.empty() ? "" : " on ", machine));
    }
    return ranks;
  };
  const std::vector<std::string> late = ranks_with("stalls");
  if (late.empty()) return {};
  const std::vector<std::string> substitutes = ranks_with("takeovers");
  const bool take_turns = std::ranges::find_first_of(late, substitutes) != late.end();
  const double seconds = total("late_seconds");  // A stall counts here once it is over.
  return cat(ranks_text(late), " late ",
             total("stalls") == 1 ? "once" : cat(fixed(total("stalls"), 0), " times"),
             seconds > 0 ? cat(" (", fixed(seconds, 1), "s)") : "", ", ",
             take_turns ? "the others" : ranks_text(substitutes), " took over, run delayed ",
             fixed(total("cost_seconds"), 1), "s");
}

}  // namespace paceline::monitoring
