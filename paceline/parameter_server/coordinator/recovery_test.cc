#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using RecoveryTest = CoordinatorTest;

// With another number of workers, from a checkpoint in which a batch in the middle was under way.
TEST_F(RecoveryTest, ARunGoesOnFromACheckpoint) {
  auto checkpoint = std::make_shared<core::Checkpoint>();
  checkpoint->shards = {
      {10, payload_of({0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19})}};
  checkpoint->tensors = {{"w", {10}}};
  checkpoint->optimizer_configs = {{.momentum = 0.9}};
  checkpoint->dataset_size = 100;
  checkpoint->version = 7;
  checkpoint->samples = 6;
  checkpoint->settled = {{0, 4}, {6, 2}};
  options_.optimizer.momentum = 0.85;  // A scheduler has changed it, and the velocity stays.
  options_.history.resume = checkpoint;
  make("bsp", 1, 12);
  servers_in();
  const core::Outputs outputs = join(0);
  EXPECT_FALSE(sent<protocol::Welcome>(outputs).at(0).initialise);
  std::vector<float> second;
  for (const core::Output& output : outputs) {
    const auto* send = std::get_if<core::Send>(&output);
    if (send == nullptr || !std::holds_alternative<protocol::Initialise>(send->message)) continue;
    EXPECT_EQ(std::get<protocol::Initialise>(send->message).version, 7U);
    second.assign(floats(send->payload).begin(), floats(send->payload).end());
  }
  EXPECT_THAT(second, ElementsAre(5, 6, 7, 8, 9, 15, 16, 17, 18, 19)) << "and the velocity";
  for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
  const auto first = sent<protocol::Lease>(say(worker_node({0}), protocol::Ready{1}));
  EXPECT_EQ(first_range(first.at(0)).begin, 4U);
  EXPECT_EQ(first_range(sent<protocol::Lease>(held({{0}, 1, 0})).at(0)).begin, 8U);
  EXPECT_EQ(stats().version, 8U);
  EXPECT_EQ(stats().samples.applied, 8U);
}

TEST_F(RecoveryTest, ANewCoordinatorDoesNotTrainOnServersThatLostWhatTheyHadSaid) {
  options_.history.term = 1;
  make("bsp", 1);
  const protocol::Grant grant{{worker_node({0}), 5, 0}};
  for (std::uint32_t s = 0; s < 2; ++s) {
    step(core::PeerUp{server_node(s)});
    say(server_node(s), protocol::Register{10 + s, "s", 1, 0, {}, {grant}, 0, 1});
  }
  protocol::Join join = joining(7, 2);
  join.in_flight = {5, 0, {0, {{0, 2}}}};
  EXPECT_EQ(sent<protocol::Welcome>(say(worker_node({0}), join)).at(0).incarnation, 5U)
      << "adopted";
  const core::Outputs outputs =
      say(server_node(0), protocol::Register{.process_id = 20, .term = 1});
  EXPECT_EQ(stop_of(outputs).value().successor, core::Successor::Generation);
  EXPECT_THAT(sent<protocol::Finish>(outputs), IsEmpty()) << "the run goes on";
}

TEST_F(RecoveryTest, NeverMixesShardsOfDifferentHistories) {
  options_.history.term = 3;
  options_.history.generation = 2;
  const protocol::Register sound{
      .process_id = 1, .decided = 9, .version = 6, .generation = 2, .term = 3};
  const auto after = [&](const auto& change) {
    make("bsp", 1);
    step_in(server_node(0), sound);
    say(server_node(0), protocol::Decide{.number = 9, .updates = {{}}, .done = 8});
    protocol::Register other = sound;
    change(other);
    return step_in(server_node(1), other);
  };
  EXPECT_FALSE(stop_of(after([](auto& other) { other.decided = 8, other.version = 5; })));
  EXPECT_TRUE(stop_of(after([](auto& other) { other.version = 5; })));
  EXPECT_TRUE(stop_of(after([](auto& other) { other.decided = 7; }))) << "it had acknowledged 8";
  EXPECT_TRUE(stop_of(after([](auto& other) { other.decided = other.version = 0; })));
  EXPECT_THAT(all_of<core::Disconnect>(after([](auto& other) { other.generation = 1; })),
              SizeIs(1));
  EXPECT_THAT(sent<protocol::Welcome>(join(0)), IsEmpty()) << "that server does not count";
}

TEST_F(RecoveryTest, NoticesAServerThatIsBehindWhatItHasAcknowledged) {
  make("bsp");
  start();
  say(server_node(0), protocol::Decided{2});
  const core::Outputs outputs = step_in(server_node(0), protocol::Register{10, "s", 1});
  EXPECT_EQ(stop_of(outputs).value().successor, core::Successor::Generation);
}

// Both servers have granted step 3 to incarnation 5 of worker 0, and to incarnation 6 of worker 1.
TEST_F(RecoveryTest, AdoptsOnlyStepsThatWereGrantedAndWhoseSamplesAreFree) {
  const auto adopts = [&](Incarnation incarnation, Step step, std::uint64_t begin) {
    options_.history.term = 1;
    make("asp", 2, 100);
    const std::vector<protocol::Grant> grants = {{{worker_node({0}), 5, 3}, 6},
                                                 {{worker_node({1}), 6, 3}, 6}};
    for (std::uint32_t s = 0; s < 2; ++s) {
      step_in(server_node(s),
              protocol::Register{10 + s, "s", 9, 6, {12, 0, {{0, 12}}}, grants, 0, 1});
    }
    const auto welcome = [&](std::uint32_t w, protocol::InFlight in_flight) {
      protocol::Join join = joining(7 + w, 2);
      join.in_flight = std::move(in_flight);
      return sent<protocol::Welcome>(step_in(worker_node({w}), join)).at(0).incarnation;
    };
    EXPECT_EQ(welcome(0, {5, 3, {6, {{12, 2}}}}), 5U);
    return welcome(1, {incarnation, step, {6, {{begin, 2}}}}) == incarnation;
  };
  EXPECT_TRUE(adopts(6, 3, 14));
  EXPECT_FALSE(adopts(4, 3, 14)) << "that incarnation has no grant";
  EXPECT_FALSE(adopts(6, 2, 14)) << "the servers have moved past that step";
  EXPECT_FALSE(adopts(6, 3, 12)) << "worker 0 has these samples";
  EXPECT_FALSE(adopts(6, 3, 10)) << "these samples are applied";
}

}  // namespace paceline::parameter_server::coordinator_test
