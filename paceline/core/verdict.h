#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/core/checkpoint.h"
#include "paceline/core/run_stats.h"

// The verdict tells the user whether a run has the result that the script would have on one
// machine. It is derived only from facts in RunStats. docs/reference/contract.md explains its
// values.
namespace paceline::core {

inline constexpr std::size_t kMaxFindings = 64;

// The kinds in RunStats::edits. The first changes the training, and the second may change it.
inline constexpr const char* kEdit = "edit";
inline constexpr const char* kUncheckedEdit = "unchecked_edit";

struct Assessment {
  enum class Verdict : std::uint8_t { Unchecked, Same, Similar, Different };
  std::optional<Verdict> verdict = Verdict::Unchecked;  // Null without a committed step.
  std::vector<Difference> differences = {};
  std::vector<Difference> unchecked = {};
};

Assessment assess(const RunStats& stats);

std::string_view to_string(Assessment::Verdict verdict);  // "same"

// A checkpoint carries the reasons of its run, so that a resume cannot improve the verdict.
void record_reasons(const RunStats& stats, Checkpoint& checkpoint);
void inherit_reasons(const Checkpoint& checkpoint, LockstepStats& lockstep);
void inherit_reasons(const Checkpoint& checkpoint, PushStats& pushes);
// Returns a checkpoint's `start` as its script has stated it.
std::string without_reasons(const std::string& start);

}  // namespace paceline::core
