#include "paceline/runtime/worker/worker_program.h"

#include <cstdint>
#include <iostream>
#include <numeric>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/os/self.h"
#include "paceline/protocol/validate.h"

namespace paceline::runtime {
namespace {

constexpr std::string_view kHelp =
    "This is a worker program of Paceline. To train, type:\n"
    "\n"
    "  paceline train [CONFIG] [OPTIONS] -- PROGRAM [ARGUMENTS...]\n"
    "\n"
    "That command starts the program in two ways:\n"
    "\n"
    "  PROGRAM RUN_FOLDER --index N [ARGUMENTS...]     a worker\n"
    "  PROGRAM RUN_FOLDER --evaluate [ARGUMENTS...]    the evaluator\n";

// The run's saved spec lacks the program's arguments, because they may hold secrets.
template <typename Make>
Make with_arguments(const Make& make, std::span<const std::string> arguments) {
  return [&make, arguments](store::RunSpec config) {
    config.model.arguments.assign(arguments.begin(), arguments.end());
    return make(config);
  };
}

// The coordinator would drop such a worker's message as invalid, and name no reason.
Result<WorkerParts> with_valid_partitions(WorkerParts parts) {
  const auto& [sizes, held, names] = parts.partitions;
  if (sizes.empty() && held.empty()) return parts;
  if (const std::string_view fault = protocol::validate(parts.partitions); !fault.empty()) {
    return invalid(cat("the model's `partitions` has ", fault),
                   cat("give at most ", protocol::kMaxPartitions,
                       " positive sizes, and the held indices from 0 in ascending order"));
  }
  if (held.empty()) return invalid("this host holds no partition", "check --data, and `held`");
  const std::uint64_t sum = std::reduce(sizes.begin(), sizes.end());
  if (sum == parts.dataset_size) return parts;
  return invalid(
      cat("the partitions have ", sum, " samples, but `samples` is ", parts.dataset_size),
      "count all partitions in both, also those of other hosts");
}

}  // namespace

WorkerParts with_sizes_in_inputs(WorkerParts parts) {
  if (parts.partitions.sizes.size() < 2) return parts;
  parts.inputs += parts.inputs.empty() ? "partition sizes" : "; partition sizes";
  for (const std::uint64_t size : parts.partitions.sizes) parts.inputs += cat(" ", size);
  return parts;
}

int run_worker_program(int argc, char** argv, const WorkerProgram& program) {
  os::keep_freed_memory();  // Each step asks for the same large blocks, and fresh pages are slow.
  const std::vector<std::string> words(argv + 1, argv + argc);
  const bool has_folder = !words.empty() && !words[0].empty() && !words[0].starts_with("--");
  if (has_folder && words.size() >= 2 && words[1] == "--evaluate") {
    return run_evaluator(words[0],
                         with_arguments(program.make_evaluation, std::span(words).subspan(2)));
  }
  if (has_folder && words.size() >= 3 && words[1] == "--index") {
    const std::optional<std::uint64_t> index = parse_uint(words[2]);
    if (index && *index <= ~std::uint32_t{0}) {
      const auto make = with_arguments(program.make_worker, std::span(words).subspan(3));
      return run_worker(words[0], static_cast<std::uint32_t>(*index), [&](const auto& config) {
        return make(config).and_then(with_valid_partitions);
      });
    }
  }
  const bool asked = words.size() == 1 && words[0] == "--help";
  (asked ? std::cout : std::cerr) << kHelp;
  return asked ? 0 : 2;
}

}  // namespace paceline::runtime
