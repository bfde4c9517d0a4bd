#include "paceline/runtime/worker_program.h"

#include <cstdint>
#include <iostream>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/os/self.h"

namespace paceline::runtime {
namespace {

constexpr std::string_view kHelp =
    "RUN_FOLDER --index N     a worker of that run\n"
    "RUN_FOLDER --evaluate    its evaluator\n"
    "\n"
    "Started by `paceline train`, which hands it the job on standard input.\n";

}  // namespace

int run_worker_program(int argc, char** argv, const WorkerProgram& program) {
  os::keep_freed_memory();  // Each step asks for the same large blocks, and fresh pages are slow.
  const std::vector<std::string> words(argv + 1, argv + argc);
  const bool has_folder = !words.empty() && !words[0].empty() && !words[0].starts_with("--");
  if (has_folder && words.size() == 2 && words[1] == "--evaluate") {
    return run_evaluator(words[0], program.make_evaluation);
  }
  if (has_folder && words.size() == 3 && words[1] == "--index") {
    const std::optional<std::uint64_t> index = parse_uint(words[2]);
    if (index && *index <= ~std::uint32_t{0}) {
      return run_worker(words[0], static_cast<std::uint32_t>(*index), program.make_worker);
    }
  }
  const bool asked = words.size() == 1 && words[0] == "--help";
  (asked ? std::cout : std::cerr) << kHelp;
  return asked ? 0 : 2;
}

}  // namespace paceline::runtime
