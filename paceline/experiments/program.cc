// This file defines the commands of paceline-experiments and their options.

#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/app.h"
#include "paceline/experiments/barrier_searches.h"
#include "paceline/experiments/commands.h"
#include "paceline/experiments/setup.h"

namespace paceline::experiments {
namespace {

using cli::Option;

std::vector<Option> sim_options(SimArgs& args) {
  return {
      {"--compare POLICIES", cat("Policies, codes or `lockstep` (", args.compare, ")"),
       &args.compare},
      {.name = "--cluster NAME|FILE",
       .doc = cat("A cluster file, a run's folder, or one of ", join(cluster_names())),
       .target = &args.cluster,
       .choices = cluster_names()},
      {"--workers N", "Simulates N equal workers instead (the configuration's, or 4)",
       &args.workers},
      {"--train CONFIG.toml",
       "Trains this model with real gradients. `fashion_mnist` is built in, with one slow worker "
       "of four",
       &args.train.config},
      cli::set_option(args.train.set),
      {"--validate", "Uses half of the test set as validation data, for tuning", &args.validate},
      {"--steps N", "Mean steps per worker (the configuration's budget, or 1000)", &args.steps},
      {"--seconds T", "Runs for T virtual seconds instead", &args.seconds},
      {"--seed S", "First seed (the configuration's, or 1)", &args.seed},
      {"--seeds K", "Number of seeds (1)", &args.seeds},
      {"--jobs N", "Number of threads (one per processor)", &args.jobs},
      {"--decisions FILE", "Writes the decisions of the first seed", &args.decisions},
      {"--report FILE", "Writes an HTML report", &args.report},
      cli::json_option(args.json)};
}

std::vector<Option> zipline_options(ZiplineArgs& args) {
  std::vector<std::string> algorithms;
  for (const auto& search : barrier_searches()) algorithms.emplace_back(search.name);
  algorithms.emplace_back("all");
  return {
      {"FILE", "One row of rising end times per worker; - reads standard input", &args.file, true},
      {.name = "--algorithm NAME",
       .doc = cat("One of ", join(algorithms), " (", args.algorithm, ")"),
       .target = &args.algorithm,
       .choices = algorithms},
      cli::json_option(args.json)};
}

std::vector<Option> code_options(CodeArgs& args) {
  return {{"--scheme CODE", "A code from `paceline list codes`", &args.scheme, true},
          {"-n, --workers N", "Number of workers", &args.workers, true},
          {"-s, --stragglers S", "Number of workers that may be missing", &args.stragglers},
          {"-d, --load D", "Partitions per worker", &args.load},
          {"--size L", "Length of the gradient (1000000)", &args.size},
          {"--shape P,Q", "Uses the gradient of a P x Q layer instead", &args.shape},
          {"--rank R", "Rank of that layer's sketch", &args.rank},
          {"--seed S", "Random seed (1)", &args.seed},
          {"--dump FOLDER",
           "Writes the coefficients as CSV, and with --size or --shape the vectors", &args.dump},
          cli::json_option(args.json)};
}

}  // namespace

int run_program(int argc, char** argv, Program program) {
  program.words.assign(argv + 1, argv + argc);
  SimArgs sim;
  ZiplineArgs zipline;
  CodeArgs code;
  return cli::run_program(
      argc, argv,
      {{"sim", "paceline sim --compare bsp,ssp:3,elastic_bsp --cluster uneven4",
        "Compares policies on a simulated cluster, and names the winner. The simulator runs the "
        "code of a live run on virtual time. The same seed gives the same result.",
        sim_options(sim), [&] { return cmd_sim(sim, program); }},
       {"zipline", "printf '2 4 6\\n5 9\\n' | paceline zipline -",
        "Finds the next barrier of elastic_bsp from the predicted ends of each worker's steps.",
        zipline_options(zipline), [&] { return cmd_zipline(zipline); }},
       {"code", "paceline code --scheme ye_abbe -n 6 -s 1 -d 3",
        "Tries a gradient code. It prints what each worker computes and sends, the decoding error "
        "and the speed.",
        code_options(code), [&] { return cmd_code(code); }}});
}

}  // namespace paceline::experiments
