#pragma once

#include <array>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"
#include "paceline/protocol/messages.h"

// Each machine has its own copy of the script, the data and the packages. A worker with other data
// or another learning rate still sends gradients of the right shape, so it would change the result
// without any error. Each worker therefore states facts about its setup when it joins.
//
// Both coordinators compare each worker that joins with the run's first one. A fact counts only if
// both workers state it, and if neither accepts differences in its topic.
//
// A checkpoint keeps the facts of its script, and a script that goes on from it gets the same
// comparison. Only the consequences differ, because people edit a script on purpose.
namespace paceline::core {

// python/paceline/_agreement/facts.py gives each fact one of these topics. `model` stands for the
// frozen weights, which may differ by rounding. frozen.py beside it describes them.
inline constexpr std::array<std::string_view, 6> kTopics = {"data",     "model",    "optimizer",
                                                            "schedule", "versions", "code"};

// Fails if the worker would make the result wrong. The error names both values and the way out.
Status check_agreement(const protocol::Join& own, const protocol::Join& first);
Status check_agreement(const protocol::Enroll& own, const protocol::Enroll& first);
Status check_agreement(const protocol::StepFacts& own, const protocol::StepFacts& first);

// Fails if a C++ worker describes other data than the first worker or the checkpoint does.
Status check_inputs(const protocol::Join& own, const std::string& of_run);

// Notes the machine of a worker that the run has admitted, and warns once of doubtful differences.
void note_profile(RunStats& stats, Outbox& out, WorkerId worker, const protocol::Profile& own,
                  const protocol::Profile& first);

// The first worker may hold only some partitions of the data. So the first copy of each other
// partition adds its facts to that worker's, and later copies are compared with them.
void add_data_facts(protocol::Profile& first, std::span<const protocol::Fact> other);

// Returns what a checkpoint keeps of a script. `untrained` is as in protocol::Join.
std::vector<protocol::Fact> facts_of(const protocol::Profile& profile,
                                     const std::string& untrained);

// Fails if the script has other data or frozen weights than the checkpoint's, and does not accept
// that. Also fails for an edit that cannot take effect. The error names both values and the way
// out.
Status check_resume(const Checkpoint& checkpoint, const protocol::Profile& own,
                    const std::string& untrained);

// Adds the edits of an admitted script to `stats.edits`, after those that the checkpoint has. Each
// new edit gets one line for its topic.
void note_edits(RunStats& stats, Outbox& out, const Checkpoint& checkpoint,
                const protocol::Profile& own, const std::string& untrained);

}  // namespace paceline::core
