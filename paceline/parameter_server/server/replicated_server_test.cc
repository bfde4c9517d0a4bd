#include "paceline/parameter_server/server/replicated_server.h"

#include "tests/fixtures/core/testing.h"

namespace paceline::core::ps::replicated_server_test {

using namespace testing;
using ::testing::IsEmpty;
using ::testing::SizeIs;

// The test speaks for the backup, whose copy has taken ten seconds.
class BackupTest : public ::testing::Test {
 protected:
  BackupTest() {
    step(Started{});
    step(PeerUp{kCoordinator});
    const protocol::OptimizerConfig sgd{.name = "sgd", .beta1 = 0.9, .beta2 = 0.999, .eps = 1e-8};
    step(from(
        kCoordinator,
        protocol::Configure{.count = 1, .optimizer_configs = {sgd}, .initialiser = WorkerId{0}}));
    step(from(worker_node({0}), protocol::Initialise{}, payload_of({1})));
    const protocol::Ping ping = sent<protocol::Ping>(step(PeerUp{backup_node(0)})).at(0);
    wait(seconds(10));
    copy_ = all_of<Replicated>(step(from(backup_node(0), protocol::Pong{ping.number}))).at(0).copy;
  }
  Outputs step(const Input& input) { return server_.step(now_, input); }
  Outputs wait(Duration time) {
    Outputs all;
    for (const Time end = now_ + time; now_ < end; now_ += milliseconds(500)) {
      std::ranges::move(step(TimerFired{TimerId::Tick}), std::back_inserter(all));
    }
    return all;
  }
  Outputs release() {
    return step(from(kCoordinator,
                     protocol::Decide{.number = 1, .recipients = {{worker_node({0}), 1, 0}}}));
  }

  HeapPool pool_;
  ReplicatedServer server_{{}, pool_};
  Time now_{};
  std::uint64_t copy_ = 0;
};

TEST_F(BackupTest, SaysNothingThatTheBackupLacksUntilTheMapHasDroppedIt) {
  EXPECT_THAT(sent<protocol::Parameters>(release()), IsEmpty());
  const auto lost = all_of<Replicated>(step(PeerDown{backup_node(0)}));
  EXPECT_FALSE(lost.at(0).is_replicated);
  EXPECT_EQ(lost.at(0).copy, copy_);
  EXPECT_THAT(step(PeerUp{backup_node(0)}), IsEmpty()) << "it may still replace this server";
  EXPECT_THAT(step(BackupDropped{copy_ + 1}), IsEmpty());
  const Outputs meanwhile = wait(seconds(5));
  EXPECT_EQ(all_of<Send>(meanwhile).size(), sent<protocol::Ping>(meanwhile).size());
  const Outputs outputs = step(BackupDropped{copy_});
  EXPECT_THAT(sent<protocol::Parameters>(outputs), SizeIs(1));
  EXPECT_THAT(sent<protocol::Copy>(outputs), SizeIs(1));
}

TEST_F(BackupTest, IsPatientWithASlowLinkButNotForEver) {
  release();
  const Outputs outputs = wait(seconds(30));
  EXPECT_THAT(all_of<Replicated>(outputs), IsEmpty());
  EXPECT_THAT(receivers<protocol::Ping>(outputs), ::testing::Contains(kCoordinator));
  EXPECT_THAT(all_of<Replicated>(wait(seconds(40))), SizeIs(1));
}

}  // namespace paceline::core::ps::replicated_server_test
