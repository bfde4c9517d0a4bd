#include "paceline/launch/policy_advice.h"

#include <set>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/python.h"

namespace paceline::launch {
namespace {

// Returns the number of words of the first option if only lockstep can follow it, and otherwise 0.
// --resume and --job are such options, because a resumed run keeps its engine.
std::size_t count_lockstep_words(std::span<const std::string> options) {
  const std::set<std::string> with_value{"--sync",   "--split-batches", "--exchange",   "--code",
                                         "--resume", "--job",           "--compression"};
  const std::string& word = options.front();
  const std::string name = word.substr(0, word.find('='));
  if (name == "--merge" || name == "--exact") return 1;
  const std::size_t count = name == word ? 2 : 1;
  if (count > options.size()) return 0;
  if (name != "--set") return with_value.contains(name) ? count : 0;
  const std::string setting = name == word ? options[1] : word.substr(name.size() + 1);
  return setting.starts_with("sync.") || setting.starts_with("code.") ? count : 0;
}

}  // namespace

std::string policy_words(const RunArgs& args, std::span<const std::string> words) {
  std::vector<std::string> kept;
  if (!args.workers && !args.resume.empty() && args.resume != "auto") {
    if (const auto saved = resumed_spec(args)) kept.push_back(cat("-np ", saved->cluster.workers));
  }
  for (auto options = words.first(words.size() - args.script.size()); !options.empty();) {
    const std::size_t dropped = count_lockstep_words(options);
    if (dropped == 0) kept.push_back(launch::quoted(options.front()));
    options = options.subspan(dropped > 0 ? dropped : 1);
  }
  for (const std::string& word : args.script) kept.push_back(launch::quoted(word));
  return join(kept, " ");
}

std::string policy_advice(const std::string& options, const std::string& words) {
  const char* const effect =
      options.starts_with("--sync")
          ? "With ElasticBSP, all workers can train whole batches. That changes the training. "
          : "All workers can train if they split each batch as DDP does. That changes the "
            "training: a sample then meets only the samples of its own part. ";
  return cat("an idle worker has old weights, so its own log lines are stale. ", effect,
             words.empty() ? cat("To try it, give these options: ", options)
                           : cat("To try it, type:\n    paceline run ", options, " ", words));
}

}  // namespace paceline::launch
