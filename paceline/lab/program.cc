// This file defines the commands of paceline-lab and their options.

#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/app.h"
#include "paceline/lab/barrier_searches.h"
#include "paceline/lab/commands.h"
#include "paceline/lab/laboratory.h"

namespace paceline::lab {
namespace {

using cli::Option;

std::string doc_of(std::string_view name) {
  for (const cli::LabCommand& command : cli::kLabCommands) {
    if (command.name == name) return std::string(command.doc);
  }
  return {};
}

std::vector<Option> with_laboratory(std::vector<Option> options, LabArgs& args) {
  const std::vector<Option> more{
      {.name = "--cluster NAME|FILE",
       .doc = cat(join(cluster_names()), "; a cluster file; a run's folder"),
       .target = &args.cluster,
       .choices = cluster_names()},
      {"--workers N", "That many equal ones, 5 % jitter", &args.workers},
      {"--train CONFIG.toml", "Real gradients on virtual time", &args.train.config},
      {"--set KEY=VALUE", "Stronger than CONFIG; may come again", &args.train.set},
      {"--steps N", "Of each worker", &args.steps},
      {"--seconds T", "Virtual ones", &args.seconds},
      {"--seed S", "The first; else the configuration's, or 1", &args.seed},
      {"--seeds K", cat("S to S+K-1 (", args.seeds, ")"), &args.seeds},
      {"--jobs N", "Threads; else as many as processors", &args.jobs},
      cli::json_option(args.json)};
  options.insert(options.end(), more.begin(), more.end());
  return options;
}

}  // namespace

int run_laboratory(int argc, char** argv, Laboratory laboratory) {
  laboratory.words.assign(argv + 1, argv + argc);
  SimArgs sim;
  AdviseArgs advise;
  advise.seeds = 60;
  ReplayArgs replay;
  ZiplineArgs zipline;
  std::vector<std::string> algorithms{"all"};
  for (const auto& search : barrier_searches()) algorithms.emplace_back(search.name);
  CodeArgs code;
  bool codes_json = false;
  return cli::run_program(
      argc, argv,
      {{"sim", "paceline sim --compare bsp,ssp:3,elastic_bsp --cluster uneven4", doc_of("sim"),
        with_laboratory(
            {{"--compare POLICIES", sim.compare, &sim.compare},
             {"--decisions FILE", "Every decision of the first seed, a line each", &sim.decisions},
             {"--report FILE", "One HTML file with curves and lanes", &sim.report}},
            sim),
        [&] { return cmd_sim(sim, laboratory); }},
       {"advise", "paceline advise --cluster one_slow_of_eight", doc_of("advise"),
        with_laboratory(
            {{"--compare POLICIES", "And codes; else those that are worth a try", &advise.compare},
             {"--target ACCURACY", "Else the configuration's", &advise.target},
             {"--within T", "Starts no new seeds after T real seconds (120)", &advise.within},
             {"--report FILE", "One HTML file with the pictures of all that was tried",
              &advise.report}},
            advise),
        [&] { return cmd_advise(advise, laboratory); }},
       {"replay",
        "paceline replay latest",
        doc_of("replay"),
        {{"RUN", "A name of `paceline runs`, a folder, or latest", &replay.run},
         {"--dir DIR", "Where runs are (runs)", &replay.dir},
         cli::json_option(replay.json)},
        [&] { return cmd_replay(replay); }},
       {"zipline",
        "printf '2 4 6\\n5 9\\n' | paceline zipline -",
        doc_of("zipline"),
        {{"FILE", "Commas or blanks between; -: standard input", &zipline.file, true},
         {.name = "--algorithm NAME",
          .doc = "Of the papers: zipline_printed, zipline_opt, grid_scan, ...; all compares them",
          .target = &zipline.algorithm,
          .choices = algorithms},
         cli::json_option(zipline.json)},
        [&] { return cmd_zipline(zipline); }},
       {"codes",
        "paceline codes",
        doc_of("codes"),
        {cli::json_option(codes_json)},
        [&] { return cmd_codes(codes_json); }},
       {"code",
        "paceline code --scheme ye_abbe -n 6 -s 1 -d 3",
        doc_of("code"),
        {{"--scheme CODE", "A name of `paceline codes`, or its full spelling", &code.scheme, true},
         {"-n, --workers N", "Workers", &code.workers, true},
         {"-s, --stragglers S", "So many may be missing", &code.stragglers},
         {"-d, --load D", "Partitions that a worker computes", &code.load},
         {"--size L", "Numbers of a gradient (1000000)", &code.size},
         {"--shape P,Q", "A layer's gradient instead", &code.shape},
         {"--rank R", "Of the layer's gradient, which is sketched", &code.rank},
         {"--seed S", "Of what is drawn (1)", &code.seed},
         {"--dump FOLDER", "Coefficients as CSV; with --size, vectors too", &code.dump},
         cli::json_option(code.json)},
        [&] { return cmd_code(code); }}});
}

}  // namespace paceline::lab
