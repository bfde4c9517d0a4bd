#include "paceline/monitoring/report/waiting.h"

namespace paceline::monitoring {

void mark_as_waiting(Json& status) {
  if (!status.is_object()) return;
  status["phase"] = "waiting";
  for (const char* name : {"steps_per_second", "samples_per_second", "sum_of_parts", "speedup",
                           "seconds_left", "advice"}) {
    status[name] = nullptr;
  }
  if (!field(status, "workers").is_array()) return;
  for (Json& worker : status["workers"]) {
    if (!worker.is_object()) continue;
    for (const char* name : {"steps_per_second", "steps_per_second_alone", "samples_per_second"})
      worker[name] = nullptr;
  }
}

}  // namespace paceline::monitoring
