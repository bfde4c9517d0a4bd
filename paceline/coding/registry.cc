#include "paceline/coding/registry.h"

#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/codes.h"
#include "paceline/coding/low_rank_options.h"

namespace paceline::coding {

std::span<const CodeEntry> codes() {
  static const std::vector<CodeEntry> all{
      {"uncoded", "uncoded[:d=D]", "uncoded",
       "Each worker has D partitions of its own (1 if not given) and sends their sum; all must "
       "answer.",
       "the plain sum", "paceline/coding/schemes/uncoded.cc", make_uncoded},
      {"grouped", "grouped:s=S[,d=D]", "grouped:s=1,d=3",
       "The default. Groups of at least D workers compute the same D partitions, and encode their "
       "sum. Any N - S workers give the exact gradient, and each sends 1 / (D - S) of a gradient. "
       "D defaults to S + 1. The code stays well conditioned for any number of workers.",
       "after Kadhe et al. 2020", "paceline/coding/schemes/grouped.cc", make_grouped},
      {"frc", "frc:s=S", "frc:s=1",
       "Fractional repetition. Groups of S + 1 workers compute the same partitions, and send "
       "their sum. One worker of each group is enough. S + 1 must divide the number of workers.",
       "Tandon et al. 2017", "paceline/coding/schemes/frc.cc", make_frc},
      {"crc", "crc:s=S", "crc:s=1",
       "Cyclic repetition. Each worker computes S + 1 neighbouring partitions, and sends a random "
       "linear combination of them. Use it for up to about 20 workers.",
       "Tandon et al. 2017", "paceline/coding/schemes/crc.cc", make_crc},
      {"cyclic_mds", "cyclic_mds:s=S", "cyclic_mds:s=2",
       "Like crc, but the coefficients are cyclic shifts of one codeword. N - S must be odd.",
       "Raviv et al. 2017", "paceline/coding/schemes/cyclic_mds.cc", make_cyclic_mds},
      {"ye_abbe", "ye_abbe:s=S[,d=D]", "ye_abbe:s=1,d=3",
       "Each worker computes D neighbouring partitions, and sends 1 / (D - S) of a gradient. Any "
       "N - S workers give the exact gradient. D defaults to S + 1.",
       "Ye and Abbe 2018", "paceline/coding/schemes/ye_abbe.cc", make_ye_abbe},
      {"heterogeneous", "heterogeneous:s=S,speeds=V/V/...[,d=D][,k=K]",
       "heterogeneous:s=1,speeds=1/1/2/4",
       "Each worker computes partitions in proportion to its speed, and sends 1 / (D - S) of a "
       "gradient. Each of the K partitions has D copies. Any N - S workers give the exact "
       "gradient. K defaults to 2 N, and D to S + 1.",
       "Wang et al. 2019", "paceline/coding/schemes/heterogeneous.cc", make_heterogeneous},
      {"approximate", "approximate:s=S[,d=D][,placement=groups|cyclic]", "approximate:s=2,d=2",
       "Any N - S workers give an estimate of the gradient. Each sends the sum of D partitions "
       "(default: 2). If a group is lost, the decoder rescales the others. With placement=cyclic, "
       "it uses least squares instead.",
       "Raviv et al. 2017, Charles and Papailiopoulos 2018",
       "paceline/coding/schemes/approximate.cc", make_approximate},
  };
  return all;
}

const CodeEntry& low_rank_code() {
  static const CodeEntry entry{
      "lowrank",
      "lowrank[(CODE)][,rank=auto|R]",
      "lowrank",
      "Sends short sketches of the gradients of dense layers, with any of the others as CODE. The "
      "first rank is R, or the samples of a step. The run checks each sum, and a layer of a higher "
      "rank is sent uncompressed. With frc on the parameter server, workers send interpolative "
      "decompositions, which reach the lower bound. `paceline code` also takes sketch=square, "
      "which is as short for any code, but amplifies rounding.",
      "Paceline; after Tropp et al. 2017",
      "paceline/coding/sketch.cc",
      nullptr};
  return entry;
}

Made make_code(std::string_view spec, std::uint32_t workers, std::uint64_t seed) {
  const std::size_t colon = spec.find(':');
  const std::string_view name = trim(spec.substr(0, colon));
  const std::string_view text =
      colon == std::string_view::npos ? std::string_view() : spec.substr(colon + 1);
  if (workers == 0 || workers > kMaxWorkers) {
    return invalid(cat("a code needs 1 to ", kMaxWorkers, " workers, got ", workers),
                   "give another number of workers");
  }
  if (is_low_rank(spec)) {
    return invalid(cat("'", spec, "' codes sketches of layers; here a linear code is needed"),
                   "use the code in its parentheses");
  }
  for (const CodeEntry& entry : codes()) {
    if (entry.name != name) continue;
    if (colon != std::string_view::npos && text.empty()) {
      return invalid(cat("code '", spec, "': expected options after the colon"),
                     cat("write '", entry.example, "'"));
    }
    Options options(spec, text, entry.example);
    return entry.make(options, workers, seed);
  }
  std::vector<std::string> names;
  for (const CodeEntry& entry : codes()) names.push_back(entry.name);
  names.push_back(low_rank_code().name);
  const std::string near = nearest(name, names);
  return invalid(
      name.empty() ? std::string("a code's name is missing") : cat("code '", name, "' is unknown"),
      near.empty() ? cat("known: ", join(names))
                   : cat("did you mean '", near, "'? known: ", join(names)));
}

std::string RunCode::spec() const { return low_rank ? low_rank->spec() : linear->spec(); }

Result<RunCode> make_run_code(std::string_view spec, std::uint32_t workers, std::uint64_t seed) {
  RunCode code;
  if (is_low_rank(spec)) {
    auto options = parse_low_rank(spec);
    if (!options) return fail(options.error());
    if (options->sketch == SketchKind::Square) {
      return invalid(
          cat("code '", spec, "': a square sketch amplifies rounding too much to train"),
          "leave out sketch=square. With --sync bsp, 'lowrank(frc:s=1)' reaches the bound too");
    }
    code.low_rank = std::move(*options);
  }
  auto linear =
      make_code(code.low_rank ? std::string_view(code.low_rank->inner) : spec, workers, seed);
  if (!linear) return fail(linear.error());
  code.linear = std::move(*linear);
  if (code.low_rank) code.low_rank->inner = code.linear->spec();
  return code;
}

Result<std::uint32_t> repetition_stragglers(std::string_view spec) {
  std::string linear(spec);
  if (is_low_rank(spec)) {
    const auto options = parse_low_rank(spec);
    if (!options) return fail(options.error());
    linear = options->inner;
  }
  const std::size_t colon = linear.find(':');
  if (colon == std::string::npos || trim(linear.substr(0, colon)) != "frc") {
    return invalid(cat("code '", spec, "' needs all partitions on each host"),
                   "use 'frc:s=1' or 'lowrank(frc:s=1)'");
  }
  Options options(spec, linear.substr(colon + 1), "frc:s=1");
  const std::uint32_t stragglers = options.number("s", std::nullopt, 0, kMaxWorkers - 1);
  options.expect("d", stragglers + 1);
  return options.finish().map([&] { return stragglers; });
}

Result<RunCode> make_run_code(std::string_view spec,
                              const std::vector<std::vector<std::uint32_t>>& assignment) {
  const auto stragglers = repetition_stragglers(spec);
  if (!stragglers) return fail(stragglers.error());
  auto code = make_run_code(spec, *stragglers + 1, 0);  // This checks the low-rank options.
  if (!code) return code;
  auto linear = repetition_code(code->linear->spec(), assignment);
  if (!linear) return fail(linear.error());
  code->linear = std::move(*linear);
  return code;
}

}  // namespace paceline::coding
