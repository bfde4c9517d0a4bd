// The command `zipline FILE.csv` finds the next barrier for a matrix of predicted end times.

#include <algorithm>
#include <chrono>
#include <iostream>
#include <iterator>
#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/experiments/barrier_searches.h"
#include "paceline/experiments/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/table.h"
#include "paceline/store/run_folder.h"
#include "paceline/sync/zipline.h"

namespace paceline::experiments {
namespace {

using monitoring::Json;
using monitoring::Table;

Result<std::string> read(const std::string& file) {
  if (file == "-") {
    return std::string(std::istreambuf_iterator<char>(std::cin), std::istreambuf_iterator<char>());
  }
  return store::read_file(file);
}

struct Answer {
  sync::Superstep<double> superstep;
  std::vector<double> end_times;
  std::size_t ends = 0;  // in the whole matrix
  double compute_seconds = 0;
};

Answer solve(const BarrierSearch& search, const std::vector<std::vector<double>>& rows) {
  Answer answer;
  const auto begin = std::chrono::steady_clock::now();
  answer.superstep = search.find(rows);
  answer.compute_seconds =
      std::chrono::duration<double>(std::chrono::steady_clock::now() - begin).count();
  for (std::size_t p = 0; p < rows.size(); ++p) {
    answer.end_times.push_back(rows[p][answer.superstep.index[p] - 1]);
    answer.ends += rows[p].size();
  }
  return answer;
}

std::string barrier_text(const Answer& answer) {
  const sync::Superstep<double>& step = answer.superstep;
  Table table({{"worker", Table::Align::Right},
               {"steps", Table::Align::Right},
               {"ends at", Table::Align::Right},
               {"waits", Table::Align::Right}});
  for (std::size_t p = 0; p < step.index.size(); ++p) {
    const double end = answer.end_times[p];
    table.add({cat(p), cat(step.index[p]), to_text(end), to_text(step.barrier - end)});
  }
  return cat(table.text(), "\nbarrier at ", step.barrier, ": the first to arrive waits ", step.wait,
             ", all together ", step.total_wait, " (", answer.ends, " ends of ", step.index.size(),
             " workers, ", fixed(answer.compute_seconds * 1e3, 3), " ms)\n");
}

Json barrier_json(const Answer& answer) {
  return {{"steps", answer.superstep.index},           {"end_times", answer.end_times},
          {"barrier", answer.superstep.barrier},       {"wait", answer.superstep.wait},
          {"total_wait", answer.superstep.total_wait}, {"compute_seconds", answer.compute_seconds}};
}

// Runs every algorithm on the same end times. The first algorithm is exact, so it shows whether the
// others found the best barrier.
int compare_all(const std::vector<std::vector<double>>& rows, bool json) {
  using Align = Table::Align;
  Table table({{"algorithm"},
               {"barrier", Align::Right},
               {"first waits", Align::Right},
               {"best", Align::Right},
               {"ms", Align::Right},
               {"cost"},
               {"always exact"}});
  Json all;
  double min_wait = 0;
  for (const BarrierSearch& search : barrier_searches()) {
    const Answer answer = solve(search, rows);
    const double wait = answer.superstep.wait;
    if (all.empty()) min_wait = wait;
    all[search.name] = barrier_json(answer);
    table.add({search.name, to_text(answer.superstep.barrier), to_text(wait),
               wait == min_wait ? "yes" : "no", fixed(answer.compute_seconds * 1e3, 3), search.cost,
               search.is_exact ? "yes" : "no"});
  }
  json ? print_json(all) : print(table.text());
  return 0;
}

}  // namespace

int cmd_zipline(const ZiplineArgs& args) {
  std::vector<std::string> names{"all"};
  for (const BarrierSearch& search : barrier_searches()) names.push_back(search.name);
  const auto search = std::ranges::find(barrier_searches(), args.algorithm, &BarrierSearch::name);
  if (search == barrier_searches().end() && args.algorithm != "all") {
    return report_error({.code = Code::InvalidArgument,
                         .what = cat("there is no algorithm '", args.algorithm, "'"),
                         .fix = cat("take one of ", join(names)),
                         .where = "--algorithm"},
                        args.json);
  }
  const auto text = read(args.file);
  if (!text) return report_error(text.error(), args.json);
  const auto matrix = sync::parse_end_times(*text, args.file);
  if (!matrix) return report_error(matrix.error(), args.json);
  if (args.algorithm == "all") return compare_all(*matrix, args.json);
  const Answer answer = solve(*search, *matrix);
  args.json ? print_json(barrier_json(answer)) : print(barrier_text(answer));
  return 0;
}

}  // namespace paceline::experiments
