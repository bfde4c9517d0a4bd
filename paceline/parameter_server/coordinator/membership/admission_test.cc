#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using AdmissionTest = CoordinatorTest;

TEST_F(AdmissionTest, CutsTheParametersOverTheServersAndAsksOneToInitialise) {
  make("bsp");
  servers_in();
  const auto welcomes = sent<protocol::Welcome>(join(0));
  ASSERT_FALSE(welcomes.empty());
  EXPECT_TRUE(welcomes[0].initialise);
  EXPECT_THAT(welcomes[0].shards,
              ElementsAre(protocol::Shard{0, "s", 0, 5}, protocol::Shard{1, "s", 5, 5}));
  EXPECT_FALSE(sent<protocol::Welcome>(join(1))[0].initialise);
}

// Workers of other hosts: the run's model is not theirs to say, and nobody waits for them.
TEST_F(AdmissionTest, AnotherHostBringsWorkersAtAnyTime) {
  make("asp", 1);
  const auto is_refused = [&](const core::Outputs& answer) {
    return !sent<protocol::Expelled>(answer).empty();
  };
  EXPECT_THAT(join(1, 9), IsEmpty()) << "the news of its machine is still to come";
  step(core::MachinesChanged{
      {{.workers = 1, .is_local = true}, {.first_worker = 1, .workers = 2, .id = 1}}});
  servers_in();
  EXPECT_THAT(join(1, 9), IsEmpty()) << "it comes before the run's own worker, and asks again";
  join(0, 100);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  ASSERT_FALSE(is_refused(join(1, 9)));
  step(core::PeerDown{worker_node({1}), "it has gone again"});
  EXPECT_THAT(sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})), SizeIs(1))
      << "it starts alone";
  protocol::Join caching = joining(10, 1);
  caching.caches_model = true;
  say(worker_node({2}), caching);
  const core::Outputs begun = say(worker_node({2}), protocol::Ready{3});
  EXPECT_THAT(sent<protocol::Lease>(begun), SizeIs(1));
  EXPECT_THAT(receivers<protocol::CommitMarker>(begun), ElementsAre(worker_node({2})))
      << "its host may have to lead the run";
  EXPECT_THAT(stats().workers, SizeIs(3));
}

TEST_F(AdmissionTest, AWorkerThatJoinsAnewBeforeItWasMissedHasLeft) {
  make("bsp");
  start();
  const auto decides = sent<protocol::Decide>(say(worker_node({1}), joining(101, 2)));
  ASSERT_FALSE(decides.empty());
  EXPECT_THAT(decides[0].drop, ElementsAre(PushId{{1}, 2, 0}));
  const auto releases = sent<protocol::Lease>(say(worker_node({1}), protocol::Ready{3}));
  ASSERT_THAT(releases, SizeIs(1));
  EXPECT_EQ(first_range(releases[0]).begin, 2U);
}

TEST_F(AdmissionTest, TheEarlierIncarnationIsToldSoAndChangesNothing) {
  make("asp");
  start();
  step(core::PeerDown{worker_node({1}), "reset"});
  join(1, 101, 2);
  const core::Outputs outputs = say(worker_node({1}), protocol::Ask{2, 0});
  EXPECT_THAT(sent<protocol::Expelled>(outputs), SizeIs(1));
  EXPECT_EQ(sent<protocol::Expelled>(outputs)[0].incarnation, 2U);
  EXPECT_THAT(sent<protocol::Lease>(outputs), IsEmpty());
}

TEST_F(AdmissionTest, AFaultOfAnotherHostsWorkerRemovesOnlyThatWorker) {
  options_.machines = {{.first_worker = 1, .workers = 1, .is_local = true},
                       {.workers = 1, .id = 1}};
  make("asp");
  join(1, 101);
  start();
  for (std::uint64_t attempt = 2; attempt < core::kMaxFailures + 10; ++attempt) {
    EXPECT_FALSE(stop_of(say(worker_node({0}), protocol::Failed{ExitCode::Bug, "no"})));
    join(0, 100, attempt);
  }
  EXPECT_THAT(stats().failures, SizeIs(core::kMaxFailures));
  for (const std::uint64_t attempt : {5000U, 5001U}) {
    EXPECT_THAT(sent<protocol::Welcome>(join(0, 100, attempt)), SizeIs(1));
    EXPECT_FALSE(stop_of(step(core::PeerDown{worker_node({0}), "a malformed frame", true})));
  }
  EXPECT_THAT(sent<protocol::Expelled>(join(0, 100, 5002)), SizeIs(1));
  options_.machines[1].id = 2;
  step(core::MachinesChanged{options_.machines});
  EXPECT_THAT(sent<protocol::Welcome>(join(0, 200)), SizeIs(1)) << "a new host has the rank";
}

TEST_F(AdmissionTest, RefusesWhoDoesNotFit) {
  make("bsp");
  servers_in();
  join(0);
  const auto why = [&](NodeId node, protocol::Join join) {
    const auto refusals = sent<protocol::Expelled>(say(node, join));
    return refusals.empty() || refusals[0].incarnation != 0 ? "" : refusals[0].why;
  };
  EXPECT_THAT(why(worker_node({1}), joining(2, 1, 11)), HasSubstr("11 parameters"));
  EXPECT_THAT(why(worker_node({1}), joining(2, 1, 10, 99)), HasSubstr("99 samples"));
  protocol::Join other = joining(2, 1);
  const std::string inputs = "divided by 255";
  other.inputs.assign(inputs.begin(), inputs.end());
  EXPECT_THAT(why(worker_node({1}), other), HasSubstr("'divided by 255'"));
  join(0, 50);
  EXPECT_THAT(why(worker_node({0}), joining(1, 2)), HasSubstr("another process"));
}

TEST_F(AdmissionTest, ACheckpointOfAnotherModelIsRefused) {
  auto checkpoint = std::make_shared<core::Checkpoint>();
  checkpoint->tensors = {{"v", {10}}};
  checkpoint->dataset_size = 100;
  options_.history.resume = checkpoint;
  make("bsp", 1, 12);
  servers_in();
  EXPECT_THAT(sent<protocol::Expelled>(join(0)).at(0).why, HasSubstr("no 'w'"));
}

TEST_F(AdmissionTest, AScriptsOptimizerBecomesThatOfTheServers) {
  make("bsp", 1, 100);
  servers_in();
  step(core::PeerUp{worker_node({0})});
  protocol::Join join = joining(7, 1);
  join.optimizer_configs = {{.momentum = 0.9}, {.name = "adamw"}};
  join.reads_ahead = 5;
  const auto configured = sent<protocol::Configure>(say(worker_node({0}), join));
  ASSERT_THAT(configured, SizeIs(2));
  EXPECT_EQ(configured[0].optimizer_configs, join.optimizer_configs);
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  const auto lease = sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1})).at(0);
  EXPECT_EQ(end_of(lease.samples), 6U) << "1 batch to be trained, and 5 samples read ahead";
  const auto decided = sent<protocol::Decide>(held({{0}, 1, 0}));
  EXPECT_EQ(decided.at(0).updates.at(0).lr, static_cast<float>(options_.lr));
  EXPECT_EQ(stats().samples.applied, 2U);
  join.optimizer_configs = {{.name = "lion"}};
  join.attempt = 2;
  EXPECT_THAT(sent<protocol::Expelled>(say(worker_node({0}), join)).at(0).why, HasSubstr("lion"));
}

}  // namespace paceline::parameter_server::coordinator_test
