// paceline-swarm runs many simulations, and draws each from its seed.
//
//   paceline-swarm --seeds 1-1000         runs all seeds, and prints each first broken invariant
//   paceline-swarm --seed 17 --verbose    runs one seed, and prints every message
//   paceline-swarm tests/scenarios/fast --seeds 1-200    runs the scenarios of a file or folder
//   paceline-swarm --lockstep --seeds 1-1000    runs scripts in lockstep (lockstep/run.h)
//   paceline-swarm --hosts --seeds 1-10000      runs both back ends on up to seven hosts (hosts.h)
//   paceline-swarm --reboots --seeds 1-2000     reboots hosts whose scripts start slowly
//   paceline-swarm --freezes --seeds 1-2000     freezes as many hosts as a gradient code tolerates
//   paceline-swarm --stalls --seeds 1-2000      freezes hosts under dssp and elastic_bsp
//   paceline-swarm --partitions --seeds 1-2000  gives each host only some partitions of the data
//   paceline-swarm --tables --seeds 1-2000      trains models with sparse tables
//   paceline-swarm --unstable --seeds 1-2000    makes SGD unstable with stale gradients
//   paceline-swarm --ahead --seeds 1-2000       lets distant workers compute ahead
//   paceline-swarm --busy --seeds 1-2000        makes updates slow, so that pushes are merged
//   paceline-swarm --rough --seeds 1-20000      runs lockstep with stalls, deaths and joins
//   paceline-swarm --fleets --seeds 1-1000      times heterogeneous hosts (lockstep/fleet.h)
//   paceline-swarm --long-fleets --seeds 1-200  compares long runs with the best fixed plan
//   paceline-swarm --seed 17 --save       prints the seed's run as a file (saved.h)
//   paceline-swarm --hashes               prints the hash of each run's log, for refactorings
//   paceline-swarm --saved FILE           runs such a file, or a folder of them
#include <algorithm>
#include <chrono>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/sim/simulate.h"
#include "tests/sim/checked_run.h"
#include "tests/sim/draw.h"
#include "tests/sim/lockstep/fleet.h"
#include "tests/sim/saved.h"

namespace paceline::sim {
namespace {

struct Arguments {
  std::uint64_t first = 1;
  std::uint64_t last = 100;
  bool verbose = false;
  std::string kind;  // An option such as "--hosts", or empty.
  bool saves = false;
  bool prints_hashes = false;
  bool are_files_saved = false;
  std::vector<std::filesystem::path> files;  // Without files, everything is drawn.
};

std::optional<Arguments> parse(const std::vector<std::string_view>& words) {
  Arguments arguments;
  for (std::size_t i = 0; i < words.size(); ++i) {
    if (words[i] == "--verbose") {
      arguments.verbose = true;
    } else if (words[i] == "--lockstep" || words[i] == "--hosts" || words[i] == "--rough" ||
               words[i] == "--fleets" || words[i] == "--long-fleets" || words[i] == "--reboots" ||
               words[i] == "--freezes" || words[i] == "--stalls" || words[i] == "--partitions" ||
               words[i] == "--tables" || words[i] == "--unstable" || words[i] == "--ahead" ||
               words[i] == "--busy") {
      arguments.kind = words[i];
    } else if (words[i] == "--save") {
      arguments.saves = true;
    } else if (words[i] == "--hashes") {
      arguments.prints_hashes = true;
    } else if (words[i] == "--saved") {
      arguments.are_files_saved = true;
    } else if (words[i] == "--seeds" && i + 1 < words.size()) {
      const auto ends = split(words[++i], '-');
      const auto first = parse_uint(ends.front());
      const auto last = parse_uint(ends.back());
      if (ends.size() != 2 || !first || !last || *first > *last) return std::nullopt;
      arguments.first = *first;
      arguments.last = *last;
    } else if (words[i] == "--seed" && i + 1 < words.size()) {
      const auto seed = parse_uint(words[++i]);
      if (!seed) return std::nullopt;
      arguments.first = arguments.last = *seed;
    } else if (std::filesystem::is_directory(words[i])) {
      for (const auto& file : std::filesystem::directory_iterator(words[i])) {
        arguments.files.push_back(file.path());
      }
    } else if (std::filesystem::exists(words[i])) {
      arguments.files.emplace_back(words[i]);
    } else {
      return std::nullopt;
    }
  }
  if (arguments.are_files_saved) arguments.last = arguments.first;
  if (arguments.are_files_saved && arguments.files.empty()) return std::nullopt;
  if (arguments.saves && (arguments.first != arguments.last || arguments.files.size() > 1))
    return std::nullopt;
  std::ranges::sort(arguments.files);
  return arguments;
}

struct Sum {
  std::uint64_t failed = 0;
  std::uint64_t ended_early = 0;
  std::uint64_t forked = 0;  // The checkers stop when each of two hosts has gone on alone.
  std::uint64_t stalls = 0;
  std::uint64_t replayed_steps = 0;
  std::uint64_t regroupings = 0;
  std::uint64_t passes_ahead = 0;
  std::uint64_t merged_updates = 0;
  std::uint64_t events = 0;
  std::map<std::string, std::uint64_t> table_paths;
  lockstep::FleetCheck fleets;
};

// `how` holds the arguments that repeat this run.
void run_one(SavedRun saved, const std::string& how, const Arguments& arguments, Sum& sum) {
  if (arguments.saves) {
    if (saved.about.empty()) saved.about = cat("It was drawn by ", how, ".");
    std::puts(to_text(saved).c_str());
    return;
  }
  const SimOptions options{.keep_log = arguments.verbose || arguments.prints_hashes};
  const auto check = [&]() -> SimResult {
    if (arguments.kind == "--fleets" && saved.lockstep)
      return sum.fleets.run(*saved.lockstep, options);
    if (arguments.kind == "--long-fleets" && saved.lockstep)
      return lockstep::check_long_fleet(*saved.lockstep, options);
    return run(saved, options);
  };
  const SimResult result = check();
  if (arguments.prints_hashes) std::puts(cat(how, ": ", sha256_hex(join(result.log))).c_str());
  sum.passes_ahead += result.passes_ahead;
  sum.merged_updates += result.merged_updates;
  sum.events += result.events;
  sum.regroupings += result.regroupings;
  for (const auto& [path, count] : result.table_paths) sum.table_paths[path] += count;
  sum.forked += result.is_forked;
  for (const core::WorkerStats& worker : result.stats.workers) {
    sum.stalls += worker.late.stalls;
    sum.replayed_steps += worker.late.replayed_steps;
  }
  if (result.exit_code != 0) ++sum.ended_early;
  const std::string description = saved.ps ? describe(*saved.ps) : describe(*saved.lockstep);
  if (arguments.verbose) {
    for (const std::string& line : result.log) std::puts(line.c_str());
    std::printf("%s\nended with %d (%s) after %llu events\n", description.c_str(), result.exit_code,
                result.why.c_str(), static_cast<unsigned long long>(result.events));
  }
  if (result.failure.empty()) return;
  ++sum.failed;
  std::printf("%s\n  %s\n  again: paceline-swarm %s --verbose\n", result.failure.c_str(),
              description.c_str(), how.c_str());
  std::fflush(stdout);
}

SavedRun draw(const Arguments& arguments, std::uint64_t seed) {
  if (arguments.kind == "--hosts" && seed % 2 == 0) return {.lockstep = lockstep::draw_hosts(seed)};
  if (arguments.kind == "--hosts") return {.ps = draw_hosts(seed)};
  if (arguments.kind == "--reboots" && seed % 4 == 0) return {.ps = draw_reboots(seed)};
  if (arguments.kind == "--reboots") return {.lockstep = lockstep::draw_reboots(seed)};
  if (arguments.kind == "--freezes") return {.ps = draw_freezes(seed)};
  if (arguments.kind == "--stalls") return {.ps = draw_stalls(seed)};
  if (arguments.kind == "--partitions") return {.ps = draw_partitioned(seed)};
  if (arguments.kind == "--tables") return {.ps = draw_tables(seed)};
  if (arguments.kind == "--unstable") return {.ps = draw_unstable(seed)};
  if (arguments.kind == "--ahead") return {.ps = draw_ahead(seed)};
  if (arguments.kind == "--busy") return {.ps = draw_busy(seed)};
  if (arguments.kind == "--fleets") return {.lockstep = lockstep::draw_fleet(seed)};
  if (arguments.kind == "--long-fleets") return {.lockstep = lockstep::draw_long_fleet(seed)};
  if (arguments.kind == "--rough") return {.lockstep = lockstep::draw_rough(seed)};
  if (arguments.kind == "--lockstep") return {.lockstep = lockstep::draw_setup(seed)};
  return {.ps = draw_scenario(seed)};
}

Result<SavedRun> read(const std::filesystem::path& path, bool is_saved, std::uint64_t seed) {
  std::ifstream file(path);
  const std::string text{std::istreambuf_iterator<char>(file), {}};
  if (is_saved) return parse_saved_run(text);
  const auto scenario = draw_scenario(seed, text);
  if (!scenario) return fail(scenario.error());
  Result<SavedRun> drawn;
  drawn->ps = *scenario;
  return drawn;
}

// Returns null if a file is not a scenario.
std::optional<Sum> run_all(const Arguments& arguments) {
  Sum sum;
  const std::string kind = arguments.kind.empty() ? "" : arguments.kind + " ";
  for (std::uint64_t seed = arguments.first; seed <= arguments.last; ++seed) {
    if (arguments.files.empty())
      run_one(draw(arguments, seed), cat(kind, "--seed ", seed), arguments, sum);
    for (const std::filesystem::path& path : arguments.files) {
      const auto saved = read(path, arguments.are_files_saved, seed);
      if (!saved) {
        std::fprintf(stderr, "%s: %s\n", path.c_str(), to_string(saved.error()).c_str());
        return std::nullopt;
      }
      const std::string how = arguments.are_files_saved ? " --saved" : cat(" --seed ", seed);
      run_one(*saved, path.string() + how, arguments, sum);
    }
  }
  return sum;
}

int swarm(const Arguments& arguments) {
  const auto begin = std::chrono::steady_clock::now();
  const auto sum = run_all(arguments);
  if (!sum) return 2;
  if (arguments.saves) return 0;
  const std::chrono::duration<double> took = std::chrono::steady_clock::now() - begin;
  const std::uint64_t runs =
      (arguments.last - arguments.first + 1) * std::max<std::uint64_t>(arguments.files.size(), 1);
  std::printf("%s\n",
              cat(runs, " runs, ", sum->failed, " failed, ", sum->ended_early,
                  " ended early for a reason, ", sum->forked, " forked, ", sum->stalls,
                  " stalls taken over, ", sum->replayed_steps, " steps replayed, ", sum->events,
                  " events, ", fixed(static_cast<double>(sum->events) / took.count() / 1000, 0),
                  " thousand events/s, ", fixed(took.count(), 1), " s")
                  .c_str());
  if (arguments.kind == "--partitions") std::puts(cat(sum->regroupings, " regroupings").c_str());
  if (arguments.kind == "--ahead") std::puts(cat(sum->passes_ahead, " passes ahead").c_str());
  if (arguments.kind == "--busy") std::puts(cat(sum->merged_updates, " merged updates").c_str());
  for (const auto& [path, count] : sum->table_paths) std::puts(cat(count, " ", path).c_str());
  if (arguments.kind == "--fleets") {
    constexpr std::uint64_t kFleetsForAMedian = 500;
    std::puts(sum->fleets.summary().c_str());
    if (runs >= kFleetsForAMedian && !sum->fleets.has_gained()) return 1;
  }
  return sum->failed == 0 ? 0 : 1;
}

}  // namespace
}  // namespace paceline::sim

int main(int argc, char** argv) {
  const auto arguments = paceline::sim::parse({argv + 1, argv + argc});
  if (!arguments) {
    std::fprintf(stderr,
                 "usage: paceline-swarm "
                 "[FILE|FOLDER|--lockstep|--hosts|--reboots|--freezes|--stalls|--rough|--fleets|"
                 "--long-fleets|--partitions|--tables|--unstable|--ahead|--busy] "
                 "[--seeds FIRST-LAST | --seed SEED [--save] | --saved] [--verbose] [--hashes]\n");
    return 2;
  }
  return paceline::sim::swarm(*arguments);
}
