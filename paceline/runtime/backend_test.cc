#include "paceline/runtime/backend.h"

#include <gtest/gtest.h>

#include "paceline/algo/sync/registry.h"

namespace paceline::runtime {
namespace backend_test {

const std::vector<Tensor> kModel{{.name = "w", .shape = {4}}};
const protocol::Enroll kEnroll{.process_id = 1, .tensors = kModel};
const protocol::Join kJoin{
    .process_id = 1, .parameter_count = 4, .dataset_size = 8, .tensors = kModel};

using Ranks = std::vector<std::uint32_t>;

// Returns the workers that the coordinator refuses after this message.
Ranks refused(BackendSwitch& coordinator, std::uint32_t rank, const protocol::Message& message) {
  Ranks ranks;
  for (const auto& output :
       coordinator.step({}, core::Received{worker_node({rank}), message, {}})) {
    const auto* send = std::get_if<core::Send>(&output);
    if (send != nullptr && std::holds_alternative<protocol::Expelled>(send->message))
      ranks.push_back(send->to.index);
  }
  return ranks;
}

TEST(BackendSwitchTest, TheOwnersWorkerDecidesAndTheOtherKindIsRefused) {
  for (const Backend first : {Backend::Policy, Backend::Lockstep}) {
    const bool splits = first == Backend::Lockstep;
    HeapPool pool;
    BackendSwitch coordinator({.policy = std::move(*sync::make_policy("bsp"))}, pool);
    coordinator.step({}, core::Started{});
    coordinator.step({}, core::MachinesChanged{{{.workers = 1, .is_local = true},
                                                {.first_worker = 1, .workers = 2, .id = 1}}});
    const protocol::Message other = splits ? protocol::Message(kJoin) : kEnroll;
    EXPECT_EQ(refused(coordinator, 2, other), Ranks{});
    EXPECT_EQ(coordinator.backend(), std::nullopt);
    EXPECT_EQ(refused(coordinator, 0, splits ? protocol::Message(kEnroll) : kJoin), Ranks{2});
    EXPECT_EQ(refused(coordinator, 1, other), Ranks{1});
    EXPECT_EQ(coordinator.backend(), first);
    EXPECT_EQ(coordinator.stats().split.has_value(), splits);
    EXPECT_EQ(coordinator.stats().workers.size(), 3U) << "the slots that came before count";
  }
}

TEST(BackendSwitchTest, APolicyInheritsNoClaimOfExactStepsFromAnUndecidedCoordinator) {
  HeapPool pool;
  const BackendSwitch undecided({}, pool);
  BackendSwitch::Options options{.backend = Backend::Policy,
                                 .policy = std::move(*sync::make_policy("asp"))};
  options.with_policy.history = {.term = 1, .before = undecided.stats()};
  EXPECT_FALSE(BackendSwitch(std::move(options), pool).stats().split);
}

}  // namespace backend_test
}  // namespace paceline::runtime
