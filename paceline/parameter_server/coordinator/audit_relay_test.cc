#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

class AuditRelayTest : public CoordinatorTest {
 protected:
  // Two scripts with batches of 8 samples have joined. The main one is ready.
  void join_scripts(const std::string& policy) {
    options_.stream_unit = StreamUnit::Batches;
    make(policy, 2, 0);
    servers_in();
    for (std::uint32_t w = 0; w < 2; ++w) {
      protocol::Join join = joining(100 + w, 1, 10, 800);
      join.start = R"({"batch_positions": 8, "least_part": 1, "may_count": true})";
      step_in(worker_node({w}), join);
    }
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    say(worker_node({0}), protocol::Ready{1});
  }

  static std::vector<protocol::Range> leased(const core::Outputs& outputs) {
    std::vector<protocol::Range> ranges;
    for (const protocol::Lease& lease : sent<protocol::Lease>(outputs))
      ranges.push_back(first_range(lease));
    return ranges;
  }
};

TEST_F(AuditRelayTest, AllScriptsHearAResultOnce) {
  join_scripts("bsp");
  const auto tell = [&](protocol::AuditResult result, std::uint64_t passed) {
    return sent<protocol::Audited>(say(worker_node({1}), protocol::Audited{result, passed}));
  };
  EXPECT_THAT(tell(protocol::AuditResult::Sum, 1), SizeIs(2));
  EXPECT_THAT(tell(protocol::AuditResult::Sum, 1), IsEmpty());
  EXPECT_THAT(tell(protocol::AuditResult::Mean, 2), IsEmpty()) << "a sum is scaled to a mean";
  EXPECT_EQ(stats().pushes.audits.passed, 2U);
}

TEST_F(AuditRelayTest, UnderBspTheMainWorkerTrainsTheBatchesThatAnAuditorLeavesOut) {
  using protocol::Range;
  join_scripts("bsp");
  say(worker_node({1}), protocol::Audited{.absence = {0, 2}});
  EXPECT_THAT(leased(say(worker_node({1}), protocol::Ready{2})), ElementsAre(Range{0, 8}));
  EXPECT_THAT(leased(held({WorkerId{0}, 1, 0}, 8)), ElementsAre(Range{8, 8}));
  EXPECT_THAT(leased(held({WorkerId{0}, 1, 1}, 8)), ElementsAre(Range{16, 4}, Range{20, 4}));
}

TEST_F(AuditRelayTest, UnderDsspAnAuditorBeginsAfterTheBatchesThatItLeavesOut) {
  join_scripts("dssp");
  say(worker_node({1}), protocol::Audited{.absence = {0, 4}});
  const std::vector<protocol::Range> parts = leased(say(worker_node({1}), protocol::Ready{2}));
  ASSERT_THAT(parts, SizeIs(2));
  EXPECT_EQ(parts.front(), (protocol::Range{0, 8}));
  EXPECT_EQ(parts.back().begin / 8, 4U);
}

TEST_F(AuditRelayTest, ARefusalEndsARunThatHasNotBegun) {
  join_scripts("bsp");
  const core::Outputs outputs = say(worker_node({1}), protocol::Audited{.refusal = "a bad loss"});
  ASSERT_THAT(all_of<core::Stop>(outputs), SizeIs(1));
  EXPECT_THAT(all_of<core::Stop>(outputs).front().why, HasSubstr("a bad loss"));
}

}  // namespace paceline::parameter_server::coordinator_test
