#pragma once

#include <cstdint>
#include <istream>
#include <string>

#include "paceline/algo/sync/policy.h"
#include "paceline/base/result.h"

namespace paceline::lab {

struct Replayed {
  std::uint64_t decisions = 0;   // lines that were read
  std::uint64_t difference = 0;  // the first line that differs, from 1; 0: none
  std::string recorded;          // that line, and what the policy decides now
  std::string decided;
};

// Feeds the events of a decisions.jsonl, recorded live or simulated, to a fresh policy and compares
// what it decides with what was decided. Errors: the spec, or a line that is none.
// where: what they call the file.
Result<Replayed> replay(std::istream& decisions, const std::string& policy,
                        const std::string& where = "decisions.jsonl");
// The same with a policy that is made already: bsp under a code.
Result<Replayed> replay(std::istream& decisions, sync::SyncPolicy& policy,
                        const std::string& where = "decisions.jsonl");

}  // namespace paceline::lab
