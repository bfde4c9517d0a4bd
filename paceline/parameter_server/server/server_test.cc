#include "paceline/parameter_server/server/server.h"

#include <cmath>

#include "tests/fixtures/core/testing.h"

namespace paceline::parameter_server {
namespace server_test {

using namespace core::testing;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::SizeIs;

PushId id(std::uint32_t worker, Step step, Incarnation incarnation = 1) {
  return {WorkerId{worker}, incarnation, step};
}
protocol::Recipient recipient(const PushId& push) {
  return {worker_node(push.worker), push.incarnation, push.step};
}
// An update with one batch of 8 samples for each push.
protocol::Update update(std::vector<PushId> pushes, float lr) {
  const std::vector<std::uint64_t> weights(pushes.size(), 8);
  return {std::move(pushes), 8 * weights.size(), 8, lr, 1, std::nullopt, weights};
}

// A server of two floats, {1, 2}, with plain SGD, at second 0.
class ServerTest : public ::testing::Test {
 protected:
  ServerTest() : server_({.coordinator = "c", .address = "s", .process_id = 5}, pool_) {
    step(core::Started{});
    step(core::PeerUp{kCoordinator});
    step(from(kCoordinator,
              protocol::Configure{
                  .count = 2,
                  .optimizer_configs = {{.name = "sgd", .beta1 = 0.9, .beta2 = 0.999, .eps = 1e-8}},
                  .initialiser = WorkerId{0}}));
    step(from(worker_node({1}), protocol::Initialise{}, payload_of({7, 7})));  // Nobody asked it.
    step(from(worker_node({0}), protocol::Initialise{}, payload_of({1, 2})));
  }
  core::Outputs step(const core::Input& input) { return server_.step(now_, input); }
  // The next decision.
  core::Outputs decide(protocol::Decide decide) {
    decide.number = server_.decided() + 1;
    return step(from(kCoordinator, std::move(decide)));
  }
  core::Outputs begin(std::vector<PushId> pushes) {
    protocol::Decide begun;
    for (const PushId& push : pushes) begun.recipients.push_back(recipient(push));
    return decide(begun);
  }
  core::Outputs give(const PushId& push, const std::vector<float>& gradient) {
    return step(from(worker_node(push.worker), protocol::Push{push, 8}, payload_of(gradient)));
  }
  core::Outputs tick(Duration after = milliseconds(500)) {
    now_ += after;
    step(from(kCoordinator, protocol::Ping{}));
    return step(core::TimerFired{core::TimerId::Tick});
  }
  std::vector<float> parameters() const {
    return {server_.parameters().begin(), server_.parameters().end()};
  }

  HeapPool pool_;
  Server server_;
  Time now_{};
};

TEST_F(ServerTest, HoldsAPushReportsItAndAppliesItWhenTold) {
  begin({id(0, 0), id(1, 0)});
  EXPECT_THAT(sent<protocol::Held>(give(id(0, 0), {4, 8})),
              ElementsAre(protocol::Held{id(0, 0), 8, 1, 0}));
  give(id(1, 0), {0, 4});
  EXPECT_THAT(parameters(), ElementsAre(1, 2));
  decide({.updates = {update({id(0, 0), id(1, 0)}, 0.5F)}});
  EXPECT_THAT(parameters(), ElementsAre(0, -1));
  EXPECT_EQ(server_.version(), 1U);
  EXPECT_EQ(server_.held(), 0U);
}

TEST_F(ServerTest, EachPushOfAnUpdateMovesTheModelByItsOwnRate) {
  const auto give_at = [&](const PushId& push, float rate, const std::vector<float>& gradient) {
    const protocol::OptimizerConfig sgd{.name = "sgd", .beta1 = 0.9, .beta2 = 0.999, .eps = 1e-8};
    const protocol::Push head{.push = push, .samples = 8, .hyperparameters = {{rate, sgd}}};
    step(from(worker_node(push.worker), head, payload_of(gradient)));
  };
  begin({id(0, 0), id(1, 0), id(2, 0)});
  give_at(id(0, 0), 1, {4, 0});
  give_at(id(1, 0), 0.125F, {0, 4});
  give_at(id(2, 0), 0, {0, 0});  // The script has skipped this step.
  protocol::Update merged = update({id(0, 0), id(1, 0), id(2, 0)}, 1);
  merged.weights = {8, 24, 0};
  merged.weight = 32;
  merged.largest = 24;
  decide({.updates = {merged}});
  EXPECT_NEAR(parameters()[0], 1 - 0.25 * 1 * 4, 1e-6);
  EXPECT_NEAR(parameters()[1], 2 - 0.75 * 0.125 * 4, 1e-6);
}

TEST_F(ServerTest, ClipsAMeanOnlyWhenItKnowsTheNormOverAllShards) {
  begin({id(0, 0), id(1, 0)});
  give(id(0, 0), {6, 0});
  give(id(1, 0), {0, 8});
  protocol::Update clipped = update({id(0, 0), id(1, 0)}, 1);
  clipped.max_norm = 500;
  for (int repetition = 0; repetition < 2; ++repetition) {
    EXPECT_THAT(sent<protocol::ShardNorms>(decide({.updates = {clipped}})),
                ElementsAre(protocol::ShardNorms{2, {25}}));
  }
  EXPECT_THAT(parameters(), ElementsAre(1, 2));
  clipped.norm = 1000;
  decide({.updates = {clipped}});
  EXPECT_THAT(parameters(), ElementsAre(-0.5F, 0));
}

TEST_F(ServerTest, DecisionsAreCarriedOutInOrderEachOnce) {
  begin({id(0, 0), id(1, 0)});
  give(id(0, 0), {1, 1});
  give(id(1, 0), {1, 1});
  const protocol::Decide first{.number = 2, .updates = {update({id(0, 0)}, 1)}};
  const protocol::Decide second{.number = 3, .updates = {update({id(1, 0)}, 1)}};
  step(from(kCoordinator, second));
  EXPECT_EQ(server_.decided(), 1U) << "the one before is missing";
  for (const auto& decision : {first, first, second, second}) step(from(kCoordinator, decision));
  EXPECT_THAT(parameters(), ElementsAre(-1, 0));
  EXPECT_EQ(server_.version(), 2U);
}

// A push says how far the server is; else a tick does, and whoever asks again hears it at once.
TEST_F(ServerTest, SaysWhatIsDecidedOnlyWhenNoPushDoes) {
  EXPECT_THAT(sent<protocol::Decided>(begin({id(0, 0)})), IsEmpty());
  give(id(0, 0), {1, 1});
  EXPECT_THAT(sent<protocol::Decided>(tick()), IsEmpty());
  decide({.updates = {update({id(0, 0)}, 1)}});
  EXPECT_THAT(sent<protocol::Decided>(tick()), ElementsAre(protocol::Decided{2, 0}));
  EXPECT_THAT(sent<protocol::Decided>(tick()), IsEmpty());
  EXPECT_THAT(sent<protocol::Decided>(step(from(kCoordinator, protocol::Decide{.number = 1}))),
              SizeIs(1));
}

// One worker may compute a whole superstep, and push, die and come back as often as it likes.
TEST_F(ServerTest, HoldsEveryPushOfAStepThatBegan) {
  std::vector<PushId> all;
  for (Incarnation incarnation = 1; incarnation <= 9; ++incarnation) {
    begin({id(0, 0, incarnation)});
    EXPECT_THAT(sent<protocol::Held>(give(id(0, 0, incarnation), {9, 0})), SizeIs(1));
    all.push_back(id(0, 0, incarnation));
  }
  EXPECT_EQ(server_.held(), 9U);
  decide({.updates = {update(all, 1)}});
  EXPECT_THAT(parameters(), ElementsAre(-8, 2));
}

TEST_F(ServerTest, HoldsNothingElse) {
  EXPECT_THAT(give(id(0, 0), {1, 1}), IsEmpty()) << "it never got parameters";
  begin({id(0, 0)});
  EXPECT_THAT(give(id(0, 1), {1, 1}), IsEmpty()) << "another step";
  EXPECT_THAT(step(from(worker_node({1}), protocol::Push{id(0, 0), 8}, payload_of({1, 1}))),
              IsEmpty())
      << "another's push";
  EXPECT_EQ(server_.held(), 0U);
  const auto refused = sent<protocol::PushRefused>(give(id(0, 0), {1, 2, 3}));
  ASSERT_THAT(refused, SizeIs(1));
  EXPECT_THAT(refused[0].why, HasSubstr("12 bytes, this shard wants 8"));
}

// The first report may be lost, or go to a coordinator that is still starting.
TEST_F(ServerTest, ReportsACorruptPushEachTimeAndDoesNotHoldIt) {
  begin({id(0, 0)});
  for (const float value : {NAN, INFINITY, 3e38F, 1e3F})
    EXPECT_THAT(sent<protocol::PushCorrupt>(give(id(0, 0), {1, value})), SizeIs(1)) << value;
  EXPECT_EQ(server_.held(), 0U);
  const protocol::Push honest{.push = id(0, 0), .samples = 8, .norm = 1e19};
  step(from(worker_node({0}), honest, payload_of({1, 3e19F})));
  EXPECT_EQ(server_.held(), 1U) << "its square overflows, but the worker has stated such a norm";
}

TEST_F(ServerTest, APushThatComesAgainIsCountedAndOneThatComesTooLateIsNot) {
  begin({id(0, 0), id(1, 0)});
  give(id(0, 0), {4, 8});
  EXPECT_THAT(give(id(0, 0), {4, 8}), IsEmpty());
  EXPECT_EQ(server_.held(), 1U);
  decide({.updates = {update({id(0, 0)}, 1)}, .drop = {id(1, 0)}});
  give(id(0, 0), {4, 8});
  give(id(1, 0), {4, 8});
  EXPECT_EQ(server_.held(), 0U);
  EXPECT_THAT(sent<protocol::Decided>(tick()), ElementsAre(protocol::Decided{2, 2}));
}

TEST_F(ServerTest, AnswersWhetherItHasAPush) {
  const auto ask = [&](const PushId& push) {
    const core::Outputs outputs = step(from(worker_node(push.worker), protocol::PushQuery{push}));
    return sent<protocol::PushAck>(outputs).size() == 1 &&
           sent<protocol::PushMissing>(outputs).empty();
  };
  begin({id(0, 9, 1)});
  EXPECT_FALSE(ask(id(0, 9, 1)));
  give(id(0, 9, 1), {1, 1});
  EXPECT_TRUE(ask(id(0, 9, 1)));
  begin({id(0, 0, 2)});
  give(id(0, 0, 2), {1, 1});
  decide({.updates = {update({id(0, 0, 2)}, 1)}});
  EXPECT_TRUE(ask(id(0, 0, 2))) << "it is decided";
  decide({.updates = {update({id(0, 9, 1)}, 1)}});
  EXPECT_EQ(server_.version(), 2U) << "of an earlier incarnation, but held: not taken for decided";
}

TEST_F(ServerTest, TheNextParametersHaveTheWeightedLossOfTheUpdate) {
  begin({id(0, 0), id(1, 0)});
  for (const std::uint32_t worker : {0U, 1U}) {
    const protocol::Push push{
        .push = id(worker, 0), .samples = 8, .norm = 2, .reduction = {.loss = 2.0 + 4 * worker}};
    step(from(worker_node({worker}), push, payload_of({1, 1})));
  }
  protocol::Update both = update({id(0, 0), id(1, 0)}, 1);
  both.weights = {3, 1};
  both.largest = 3;
  both.weight = 4;
  decide({.updates = {both}});
  EXPECT_EQ(sent<protocol::Parameters>(begin({id(0, 1)})).at(0).loss, 3.0);
}

TEST_F(ServerTest, ServesThoseWhoBeginAndThoseWhoAskAgain) {
  const core::Outputs outputs = begin({id(0, 4)});
  EXPECT_THAT(sent<protocol::Parameters>(outputs), ElementsAre(protocol::Parameters{1, 4, 0}));
  EXPECT_THAT(step(from(worker_node({0}), protocol::Pull{1, 4})), IsEmpty())
      << "they are on their way";
  step(from(worker_node({0}), protocol::Ping{4}));
  EXPECT_THAT(step(from(worker_node({0}), protocol::Pull{1, 3})), IsEmpty());
  EXPECT_THAT(step(from(worker_node({1}), protocol::Pull{1, 4})), IsEmpty());
  EXPECT_THAT(sent<protocol::Parameters>(step(from(worker_node({0}), protocol::Pull{1, 4}))),
              SizeIs(1));
  EXPECT_THAT(step(from(worker_node({0}), protocol::Pull{1, 4})), IsEmpty());
  step(core::PeerUp{worker_node({0})});  // what was on the old link is lost
  EXPECT_THAT(sent<protocol::Parameters>(step(from(worker_node({0}), protocol::Pull{1, 4}))),
              SizeIs(1));
}

TEST_F(ServerTest, WhatWasSentDoesNotChangeWhenTheShardMoves) {
  const Payload first = all_of<core::Send>(begin({id(0, 0)}))[0].payload;
  give(id(0, 0), {1, 1});
  const core::Outputs outputs =
      decide({.updates = {update({id(0, 0)}, 1)}, .recipients = {recipient(id(0, 1))}});
  const Payload second = all_of<core::Send>(outputs)[0].payload;
  give(id(0, 1), {1, 1});
  decide({.updates = {update({id(0, 1)}, 1)}});
  EXPECT_THAT(floats(first), ElementsAre(1, 2));
  EXPECT_THAT(floats(second), ElementsAre(0, 1));
}

TEST_F(ServerTest, OnlyTheFirstParametersCountAndOnlyTheCoordinatorDecides) {
  step(from(worker_node({0}), protocol::Initialise{}, payload_of({7, 7})));
  EXPECT_THAT(parameters(), ElementsAre(1, 2));
  step(from(worker_node({0}), protocol::Decide{.number = 1}));
  step(from(worker_node({0}), protocol::Finish{}));
  EXPECT_EQ(server_.decided(), 0U);
  EXPECT_THAT(begin({id(0, 0)}), SizeIs(1));
}

TEST_F(ServerTest, BeginsWithTheStateOfAScriptsOptimizerIfItFits) {
  const protocol::Configure configure{
      .count = 2,
      .optimizer_configs =
          {{.name = "sgd", .momentum = 0.9, .beta1 = 0.9, .beta2 = 0.999, .eps = 1e-8}},
      .initialiser = WorkerId{0}};
  for (const std::vector<float>& sent_state : {std::vector<float>{3, 4}, {5}}) {
    Server server({.coordinator = "c", .address = "s", .process_id = 5}, pool_);
    server.step(now_, core::Started{});
    server.step(now_, core::PeerUp{kCoordinator});
    server.step(now_, from(kCoordinator, configure));
    std::vector<float> all{1, 2};
    all.insert(all.end(), sent_state.begin(), sent_state.end());
    server.step(now_, from(worker_node({0}), protocol::Initialise{}, payload_of(all)));
    const auto given = all_of<core::Send>(server.step(
        now_,
        from(kCoordinator, protocol::Decide{.number = 1, .recipients = {{kCoordinator, 0, 1}}})));
    ASSERT_THAT(given, Not(IsEmpty()));
    const bool fits = sent_state.size() == 2;
    EXPECT_THAT(floats(given[0].payload), ElementsAre(1, 2, fits ? 3 : 0, fits ? 4 : 0));
  }
}

TEST_F(ServerTest, RepeatsWhatItHoldsEverLessOftenAndOnANewLink) {
  begin({id(0, 0)});
  give(id(0, 0), {1, 1});
  std::size_t reports = 0;
  for (int i = 0; i < 60; ++i) reports += sent<protocol::Held>(tick()).size();
  EXPECT_GE(reports, 4U);
  EXPECT_LE(reports, 7U);
  EXPECT_THAT(sent<protocol::Held>(step(core::PeerUp{kCoordinator})), SizeIs(1));
}

TEST_F(ServerTest, ObeysNoEarlierCoordinatorAfterALaterOne) {
  EXPECT_EQ(sent<protocol::Register>(step(from(kCoordinator, protocol::Lead{0, 2}))).at(0).term,
            2U);
  step(core::PeerUp{kCoordinator});
  for (const protocol::Lead lead : {protocol::Lead{0, 1}, protocol::Lead{1, 3}}) {
    step(from(kCoordinator, lead));
    decide({});
    EXPECT_FALSE(stop_of(step(from(kCoordinator, protocol::Finish{}))));
  }
  EXPECT_EQ(server_.decided(), 0U);
  step(from(kCoordinator, protocol::Lead{0, 2}));
  decide({});
  EXPECT_EQ(server_.decided(), 1U);
}

TEST_F(ServerTest, AnUpdateThatCannotBeMadeEndsIt) {
  begin({id(0, 0)});
  EXPECT_EQ(stop_of(decide({.updates = {update({id(0, 0)}, 1)}}))->exit_code, ExitCode::Bug);
}

TEST_F(ServerTest, AWorkerThatLiesAboutItsSamplesNeitherEndsItNorGainsWeight) {
  begin({id(0, 0), id(1, 0), id(2, 0)});
  step(from(worker_node({0}), protocol::Push{id(0, 0), 12345}, payload_of({2, 4})));
  step(from(worker_node({1}), protocol::Push{id(1, 0), 0}));
  step(from(worker_node({2}), protocol::Push{id(2, 0), 0}));
  EXPECT_FALSE(
      stop_of(decide({.updates = {update({id(0, 0), id(1, 0)}, 1), update({id(2, 0)}, 1)}})));
  EXPECT_THAT(parameters(), ElementsAre(0, 0));
}

TEST_F(ServerTest, HoldsOnePushOfEachWorkerHoweverManyCome) {
  std::vector<PushId> pushes;
  for (std::uint32_t w = 0; w < 64; ++w) pushes.push_back(id(w, 0));
  begin(pushes);
  for (int again = 0; again < 3; ++again) {
    for (const PushId& push : pushes) {
      for (const Step ahead : {Step{0}, Step{1}, Step{2}}) {
        give({push.worker, push.incarnation, push.step + ahead}, {1, 1});
      }
    }
  }
  EXPECT_EQ(server_.held(), 64U);
}

}  // namespace server_test
}  // namespace paceline::parameter_server
