#pragma once

#include <array>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"
#include "paceline/protocol/messages.h"

// Each machine has its own copy of the script, the data and the packages. A worker with other data
// or another learning rate still sends gradients of the right shape, so it would change the result
// without any error. Each worker therefore states facts about its setup when it joins.
//
// Both coordinators compare each worker that joins with the run's first one. A fact counts only if
// both workers state it, and if neither accepts differences in its topic.
namespace paceline::core {

// python/paceline/_agreement/facts.py gives each fact one of these topics.
inline constexpr std::array<std::string_view, 5> kTopics = {"data", "optimizer", "schedule",
                                                            "versions", "code"};

// Fails if the worker would make the result wrong. The error names both values and the way out.
Status check_agreement(const protocol::Join& own, const protocol::Join& first);
Status check_agreement(const protocol::Enroll& own, const protocol::Enroll& first);

// Notes the machine of a worker that the run has admitted, and warns once of doubtful differences.
void note_profile(RunStats& stats, Outbox& out, WorkerId worker, const protocol::Profile& own,
                  const protocol::Profile& first);

}  // namespace paceline::core
