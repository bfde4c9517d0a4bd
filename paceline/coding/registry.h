#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/coding/low_rank_options.h"
#include "paceline/coding/options.h"

namespace paceline::coding {

using Made = Result<std::unique_ptr<GradientCode>>;

inline constexpr std::uint32_t kMaxWorkers = 1024;  // of a coded run

// Describes one code for the CLI, the configuration, the docs and the tests.
struct CodeEntry {
  std::string name;     // "ye_abbe"
  std::string spec;     // "ye_abbe:s=S,d=D"
  std::string example;  // "ye_abbe:s=1,d=3"
  std::string doc;      // what it does, one or two sentences, with its options
  std::string source;   // "Ye and Abbe 2018"
  std::string file;     // "paceline/coding/schemes/ye_abbe.cc"
  // `make` must read `options`, then call finish(). `workers` is 1 to kMaxWorkers, and `seed` is
  // the job's seed.
  std::function<Made(Options& options, std::uint32_t workers, std::uint64_t seed)> make;
};

std::span<const CodeEntry> codes();
// Returns the entry of the low-rank code, which wraps any of these codes to send sketches of
// layers. The entry has no `make`, so use make_run_code().
const CodeEntry& low_rank_code();

// Makes a code from a spec such as "frc:s=1" or "ye_abbe:s=1,d=3". Errors say what is allowed. If
// n, s and d give no code, the error suggests nearby values that do.
Made make_code(std::string_view spec, std::uint32_t workers, std::uint64_t seed);

// A run trains with a linear code, which encodes either plain gradients or sketches of layers.
struct RunCode {
  std::unique_ptr<GradientCode> linear;
  std::optional<LowRankOptions> low_rank;  // Empty for plain gradients.
  std::string spec() const;
};
// Accepts "ye_abbe:s=1,d=3" or "lowrank(ye_abbe:s=1,d=3),rank=auto". Fails as make_code() does.
Result<RunCode> make_run_code(std::string_view spec, std::uint32_t workers, std::uint64_t seed);

// Returns the s of "frc:s=1" or "lowrank(frc:s=1)". Any other code is an error.
Result<std::uint32_t> repetition_stragglers(std::string_view spec);
// Makes one of these two codes for partitioned data. `assignment` lists the ascending partitions of
// each worker, and neighbours with the same list form a group. Fails unless each partition from 0
// to the highest is in exactly one group.
Result<RunCode> make_run_code(std::string_view spec,
                              const std::vector<std::vector<std::uint32_t>>& assignment);

}  // namespace paceline::coding
