#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/low_rank_options.h"
#include "paceline/algo/coding/options.h"

namespace paceline::coding {

using Made = Result<std::unique_ptr<GradientCode>>;

inline constexpr std::uint32_t kMaxWorkers = 1024;  // of a coded run

// One code as the CLI, the configuration, the docs and the tests know it.
struct CodeEntry {
  std::string name;     // "ye_abbe"
  std::string spec;     // "ye_abbe:s=S,d=D"
  std::string example;  // "ye_abbe:s=1,d=3"
  std::string doc;      // what it does, one or two sentences, with its options
  std::string source;   // "Ye and Abbe 2018"
  std::string file;     // "paceline/algo/coding/ye_abbe.cc"
  // options: read it, then finish(). workers: 1 to kMaxWorkers. seed: the job's.
  std::function<Made(Options& options, std::uint32_t workers, std::uint64_t seed)> make;
};

std::span<const CodeEntry> codes();
// The code around any of these that codes sketches of layers; make: none, see make_run_code().
const CodeEntry& low_rank_code();

// "frc:s=1", "ye_abbe:s=1,d=3". Errors say what is allowed, and where n, s and d make no code,
// which neighbours do.
Made make_code(std::string_view spec, std::uint32_t workers, std::uint64_t seed);

// What a run trains with: a linear code, of plain gradients or of the sketches of layers.
struct RunCode {
  std::unique_ptr<GradientCode> linear;
  std::optional<LowRankOptions> low_rank;  // nothing: plain gradients
  std::string spec() const;
};
// "ye_abbe:s=1,d=3", "lowrank(ye_abbe:s=1,d=3),rank=auto". Errors as make_code()'s.
Result<RunCode> make_run_code(std::string_view spec, std::uint32_t workers, std::uint64_t seed);

}  // namespace paceline::coding
