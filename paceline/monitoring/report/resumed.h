#pragma once

#include <vector>

#include "paceline/monitoring/report/report.h"

namespace paceline::monitoring {

// Makes one run of each run and the run that has resumed it, in any order of the two. The result
// has the later run's name and model, and the times, evaluations and failures of both.
std::vector<ReportRun> join_resumed(std::vector<ReportRun> runs);

}  // namespace paceline::monitoring
