#pragma once

#include <cstdint>
#include <istream>
#include <string>

#include "paceline/algo/sync/policy.h"
#include "paceline/base/result.h"

namespace paceline::lab {

struct Replayed {
  std::uint64_t decisions = 0;   // This many lines were read.
  std::uint64_t difference = 0;  // This line differs first, counted from 1. It is 0 if none does.
  std::string recorded;          // These are the recorded line and the new one.
  std::string decided;
};

// Feeds the events of a decisions.jsonl to a fresh policy, and compares its decisions with the
// recorded ones. A misspelt policy or a damaged line is an error. Errors call the file `where`.
Result<Replayed> replay(std::istream& decisions, const std::string& policy,
                        const std::string& where = "decisions.jsonl");
// Does the same with a given policy, such as bsp under a code.
Result<Replayed> replay(std::istream& decisions, sync::SyncPolicy& policy,
                        const std::string& where = "decisions.jsonl");

}  // namespace paceline::lab
