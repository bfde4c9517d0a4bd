#include "tests/fixtures/lockstep/coordinator/testing.h"

namespace paceline::lockstep::journal_test {

using namespace core::testing;

ReplicaId after(std::uint64_t round) { return {common_id(round, 1), common_id(round, 1)}; }
Journal::Step step_of(std::uint64_t round) { return {{.round = round}, {Journal::Exchange{}}}; }

TEST(Journal, EachStepLeadsToTheNextReplicaAndTheLastOneToTheRuns) {
  core::Outputs outputs;
  core::Outbox out;
  out.begin({}, outputs);
  Journal journal(40);
  journal.move_to(after(1));
  for (const std::uint64_t round : {2U, 3U}) journal.append(step_of(round));
  journal.move_to(after(3));
  ASSERT_EQ(journal.lag(after(1)), 2U);
  EXPECT_EQ(journal.replay(after(1), {1}, 8, out), after(2));
  EXPECT_EQ(journal.replay(after(2), {1}, 9, out), after(3));
  journal.move_to(after(7));
  EXPECT_FALSE(journal.lag(after(1)));
  EXPECT_EQ(journal.lag(after(7)), 0U);
}

TEST(Journal, Keeps256MiBOrSixVectors) {
  for (const auto& [mebibytes, kept] : {std::pair(16U, 16U), {1024U, 6U}}) {
    Journal journal(mebibytes << 20U);
    for (std::uint64_t round = 1; round <= 30; ++round) journal.append(step_of(round));
    EXPECT_EQ(journal.lag(after(30 - kept)), kept);
    EXPECT_FALSE(journal.lag(after(29 - kept)));
  }
}

}  // namespace paceline::lockstep::journal_test
