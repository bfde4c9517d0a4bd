#include "paceline/parameter_server/worker/worker.h"

#include "paceline/parameter_server/push/codes.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::parameter_server {
namespace worker_test {

using namespace core::testing;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::SizeIs;

// Worker 0 of a run with two servers of one float each.
class WorkerTest : public ::testing::Test {
 protected:
  WorkerTest() { make(options()); }
  void make(const WorkerOptions& options) {
    worker_.emplace(options, pool_);
    step(core::Started{});
    joined_ = step(core::PeerUp{kCoordinator});
  }
  static WorkerOptions options() {
    return {.coordinator = "c",
            .process_id = 9,
            .trainer = {.tensors = {{"w", {2}}}, .dataset_size = 10}};
  }
  core::Outputs step(const core::Input& input) { return worker_->step(now_, input); }
  core::Outputs welcome(Incarnation incarnation, bool initialise = false,
                        std::uint64_t attempt = 1) {
    return step(from(kCoordinator, protocol::Welcome{.attempt = attempt,
                                                     .incarnation = incarnation,
                                                     .shards = {{0, "s0", 0, 1}, {1, "s1", 1, 1}},
                                                     .initialise = initialise}));
  }
  core::Outputs servers_up() {
    step(core::PeerUp{server_node(0)});
    return step(core::PeerUp{server_node(1)});
  }
  core::Outputs lease(Step s, Incarnation incarnation = 1) {
    return step(from(kCoordinator, protocol::Lease{incarnation, s, 8, 1, {8 * s, {{8 * s, 8}}}}));
  }
  core::Outputs parameters(std::uint32_t server, Step s, Incarnation incarnation = 1) {
    return step(
        from(server_node(server), protocol::Parameters{incarnation, s, s}, payload_of({1})));
  }
  core::Outputs begin(Step s, Incarnation incarnation = 1) {
    lease(s, incarnation);
    parameters(0, s, incarnation);
    return parameters(1, s, incarnation);
  }
  // Up to the gradient of step 0 asked for.
  core::Outputs computing() {
    welcome(1);
    servers_up();
    return begin(0);
  }
  core::Outputs computed(Step s) {
    return step(core::GradientComputed{
        .step = s, .loss = 2, .samples = 8, .parts = {{payload_of({1})}, {payload_of({2})}}});
  }
  core::Outputs tick(Duration after = seconds(2)) {
    now_ += after;
    step(from(kCoordinator, protocol::Ping{}));
    return step(core::TimerFired{core::TimerId::Tick});
  }

  HeapPool pool_;
  std::optional<Worker> worker_;
  Time now_{};
  core::Outputs joined_;
};

// ---- into the run, and out ----

TEST_F(WorkerTest, JoinsConnectsAndIsReadyWhenAllServersAreThere) {
  EXPECT_THAT(sent<protocol::Join>(joined_),
              ElementsAre(protocol::Join{9, 1, 2, 10, {{"w", {2}}}}));
  EXPECT_THAT(all_of<core::Connect>(welcome(1)), SizeIs(2));
  EXPECT_THAT(sent<protocol::Ready>(step(core::PeerUp{server_node(0)})), IsEmpty());
  EXPECT_THAT(sent<protocol::Ready>(step(core::PeerUp{server_node(1)})),
              ElementsAre(protocol::Ready{1}));
}

TEST_F(WorkerTest, AskedToInitialiseItDoesSoEvenIfItIsReady) {
  welcome(1);
  EXPECT_THAT(sent<protocol::Ready>(servers_up()), SizeIs(1));
  const core::Outputs outputs = welcome(1, true);
  EXPECT_THAT(all_of<core::MakeInitial>(outputs), SizeIs(1));
  EXPECT_THAT(receivers<protocol::Initialise>(outputs), SizeIs(2));
  EXPECT_THAT(all_of<core::MakeInitial>(welcome(1, true)), IsEmpty()) << "it is on its way";
  step(from(server_node(0), protocol::Initialised{}));
  step(from(server_node(1), protocol::Initialised{}));
  EXPECT_THAT(all_of<core::MakeInitial>(welcome(1, true)), IsEmpty()) << "it is done";
}

TEST_F(WorkerTest, ReadyOnlyWhenItsFirstParametersAreAcknowledged) {
  welcome(1, true);
  EXPECT_THAT(sent<protocol::Ready>(servers_up()), IsEmpty());
  EXPECT_THAT(sent<protocol::Ready>(step(from(server_node(0), protocol::Initialised{}))),
              IsEmpty());
  EXPECT_THAT(sent<protocol::Ready>(step(from(server_node(1), protocol::Initialised{}))),
              SizeIs(1));
}

TEST_F(WorkerTest, ReadyOnlyWhenItHasTheScriptsState) {
  const auto request = sent<protocol::FetchScriptState>(
      step(from(kCoordinator, protocol::Welcome{.attempt = 1,
                                                .incarnation = 1,
                                                .shards = {{0, "s0", 0, 1}, {1, "s1", 1, 1}},
                                                .has_script_state = true})));
  const std::uint64_t number = request.at(0).number;
  EXPECT_THAT(sent<protocol::Ready>(servers_up()), IsEmpty());
  step(from(kCoordinator, protocol::ScriptState{number, sizeof(float)}));
  const core::Outputs complete =
      step(from(kCoordinator, protocol::Chunk{number, 0}, payload_of({5})));
  EXPECT_THAT(sent<protocol::Ready>(complete), SizeIs(1));
  EXPECT_THAT(floats(worker_->take_for_script().first_state), ElementsAre(5));
}

TEST_F(WorkerTest, AsksForTheOptimizersStateAgainOnlyOnANewLink) {
  computing();
  const auto answer = [&](std::uint32_t server, const protocol::FetchOptimizer& request) {
    step(from(server_node(server), protocol::ShardState{request.number}, payload_of({1, 2})));
  };
  const auto first =
      sent<protocol::FetchOptimizer>(step(core::FromScript{protocol::FetchOptimizer{}}));
  answer(0, first.at(0));
  EXPECT_THAT(sent<protocol::FetchOptimizer>(tick()), IsEmpty());
  step(core::PeerDown{server_node(1)});
  step(core::PeerUp{server_node(1)});
  const auto again = sent<protocol::FetchOptimizer>(tick());
  ASSERT_THAT(again, SizeIs(1));
  EXPECT_FALSE(worker_->take_for_script().optimizer);
  answer(1, again[0]);
  EXPECT_THAT(worker_->take_for_script().optimizer.value().shards, SizeIs(2));
}

// Its gradient, its push and its lease belong to the incarnation before.
TEST_F(WorkerTest, ExpelledItJoinsAnewAndForgetsAll) {
  computing();
  computed(0);
  lease(1);
  const core::Outputs again = step(from(kCoordinator, protocol::Expelled{1, "silence"}));
  protocol::Join join{9, 2, 2, 10, {{"w", {2}}}};
  join.reached = 8;  // Its script has seen these samples, whatever becomes of its push.
  EXPECT_THAT(sent<protocol::Join>(again), ElementsAre(join));
  welcome(4, false, 2);
  EXPECT_THAT(step(from(kCoordinator, protocol::Expelled{1, "late"})), IsEmpty());
  EXPECT_THAT(sent<protocol::PushQuery>(tick()), IsEmpty());
  EXPECT_THAT(step(from(server_node(0), protocol::PushMissing{{{0}, 1, 0}})), IsEmpty());
  EXPECT_THAT(all_of<core::Compute>(begin(0, 1)), IsEmpty());
  EXPECT_THAT(all_of<core::Compute>(begin(0, 4)), SizeIs(1));
}

TEST_F(WorkerTest, ANewIncarnationWaitsForTheGradientThatIsStillBeingComputed) {
  computing();
  step(core::PeerDown{kCoordinator, "reset"});
  step(core::PeerUp{kCoordinator});
  welcome(4, false, 2);
  EXPECT_THAT(all_of<core::Compute>(begin(0, 4)), IsEmpty());
  const core::Outputs after = computed(0);
  EXPECT_THAT(sent<protocol::Push>(after), IsEmpty());
  EXPECT_THAT(all_of<core::Compute>(after), SizeIs(1));
}

TEST_F(WorkerTest, EndsWithTheRightCodeAndOnlyWhenTheCoordinatorSaysSo) {
  EXPECT_THAT(step(from(server_node(0), protocol::Finish{})), IsEmpty());
  const auto refused = stop_of(step(from(kCoordinator, protocol::Expelled{0, "another model"})));
  EXPECT_EQ(refused->exit_code, ExitCode::Failed);
  EXPECT_THAT(refused->why, HasSubstr("refused"));
  make(options());
  EXPECT_EQ(stop_of(step(from(kCoordinator, protocol::Finish{.why = "done"})))->exit_code,
            ExitCode::Ok);
  EXPECT_THAT(tick(), IsEmpty()) << "nothing after the end";
}

// ---- the lifetime of a gradient ----

TEST_F(WorkerTest, BeginsWhenLeaseAndAllShardsAreThereInAnyOrder) {
  welcome(1);
  servers_up();
  EXPECT_THAT(all_of<core::Compute>(parameters(1, 0)), IsEmpty());
  EXPECT_THAT(all_of<core::Compute>(lease(0)), IsEmpty());
  const auto computes = all_of<core::Compute>(parameters(0, 0));
  ASSERT_THAT(computes, SizeIs(1));
  EXPECT_EQ(computes[0].count, 8U);
  EXPECT_THAT(computes[0].parameters, SizeIs(2));
  EXPECT_THAT(all_of<core::Compute>(begin(0)), IsEmpty()) << "repeated";
  computed(0);
  parameters(0, 1);
  parameters(1, 1);
  const auto next = all_of<core::Compute>(lease(1));
  ASSERT_THAT(next, SizeIs(1));
  EXPECT_EQ(next[0].heads[0].version, 1U) << "not the repeated ones";
}

TEST_F(WorkerTest, KeepsAPushUntilTheParametersOfTheNextStepAreThere) {
  computing();
  const core::Outputs pushed = computed(0);
  const PushId push{{0}, 1, 0};
  EXPECT_THAT(sent<protocol::Push>(pushed),
              ElementsAre(protocol::Push{push, 8}, protocol::Push{push, 8}));
  ASSERT_THAT(sent<protocol::Progress>(pushed), SizeIs(1));
  EXPECT_EQ(sent<protocol::Progress>(pushed)[0].loss, 2);
  EXPECT_THAT(receivers<protocol::PushQuery>(tick()), ElementsAre(server_node(0), server_node(1)));
  step(from(server_node(0), protocol::PushAck{push}));
  EXPECT_THAT(receivers<protocol::Push>(step(from(server_node(1), protocol::PushMissing{push}))),
              ElementsAre(server_node(1)));
  EXPECT_THAT(receivers<protocol::PushQuery>(tick()), ElementsAre(server_node(1)));
  EXPECT_THAT(step(from(server_node(0), protocol::PushMissing{push})), IsEmpty()) << "it has it";
  parameters(0, 1);
  EXPECT_THAT(receivers<protocol::PushQuery>(tick()), IsEmpty());
}

TEST_F(WorkerTest, RepeatsEverLessOften) {
  computing();
  computed(0);
  std::size_t questions = 0;
  for (int i = 0; i < 58; ++i) questions += sent<protocol::Ask>(tick(milliseconds(500))).size();
  EXPECT_GE(questions, 4U);
  EXPECT_LE(questions, 7U);
}

TEST_F(WorkerTest, PollsNoServerWhileThePolicyHoldsItBack) {
  computing();
  computed(0);
  for (const std::uint32_t s : {0U, 1U}) step(from(server_node(s), protocol::PushAck{{{0}, 1, 0}}));
  for (int i = 0; i < 10; ++i) {
    for (const core::Send& send : all_of<core::Send>(tick())) EXPECT_EQ(send.to, kCoordinator);
  }
  lease(1);
  EXPECT_THAT(receivers<protocol::Ping>(tick()), SizeIs(2)) << "its parameters are overdue now";
}

TEST_F(WorkerTest, AsksForParametersThatAreLostNotForThoseOnTheirWay) {
  welcome(1);
  servers_up();
  lease(0);
  const core::Outputs asked = tick();
  EXPECT_THAT(receivers<protocol::Ping>(asked), ElementsAre(server_node(0), server_node(1)));
  EXPECT_THAT(receivers<protocol::Pull>(asked), IsEmpty());
  parameters(0, 0);
  const auto pings = sent<protocol::Ping>(asked);
  EXPECT_THAT(step(from(server_node(0), protocol::Pong{pings[0].number})), IsEmpty())
      << "they came before the answer";
  const protocol::Ping newest = sent<protocol::Ping>(tick(seconds(2))).at(0);
  EXPECT_THAT(step(from(server_node(1), protocol::Pong{pings[1].number})), IsEmpty())
      << "what was sent before the newest Ping may still come";
  EXPECT_THAT(receivers<protocol::Pull>(step(from(server_node(1), protocol::Pong{newest.number}))),
              ElementsAre(server_node(1)));
}

TEST_F(WorkerTest, StepsAsideIfOnlyItselfCannotReachAServer) {
  computing();
  step(core::PeerDown{server_node(1)});
  for (; now_ < seconds(200); now_ += seconds(1)) {
    const core::Outputs outputs = step(core::TimerFired{core::TimerId::Tick});
    ASSERT_THAT(sent<protocol::Goodbye>(outputs), IsEmpty()) << "the coordinator is silent too";
    ASSERT_FALSE(stop_of(outputs));
  }
  core::Outputs outputs;
  while (sent<protocol::Goodbye>(outputs).empty() && now_ < seconds(300)) outputs = tick();
  EXPECT_EQ(sent<protocol::Join>(outputs).at(0).attempt, 2U);
  EXPECT_FALSE(stop_of(outputs));
}

TEST_F(WorkerTest, TakesParametersOnlyFromServers) {
  welcome(1);
  servers_up();
  lease(0);
  parameters(0, 0);
  for (const NodeId node : {worker_node({1}), kEvaluator, server_node(2)}) {
    EXPECT_THAT(step(from(node, protocol::Parameters{1, 0, 0}, payload_of({1}))), IsEmpty());
  }
  EXPECT_THAT(all_of<core::Compute>(parameters(1, 0)), SizeIs(1));
}

TEST_F(WorkerTest, RefusesShardsThatAreNotTheModel) {
  for (const std::vector<protocol::Shard>& shards :
       {std::vector<protocol::Shard>{{0, "s0", 0, 1}}, {{0, "s0", 0, 3}}, {{0, "s0", 1, 1}}}) {
    Worker worker(options(), pool_);
    worker.step(now_, core::Started{});
    worker.step(now_, core::PeerUp{kCoordinator});
    const protocol::Welcome welcome{.attempt = 1, .incarnation = 1, .shards = shards};
    EXPECT_EQ(stop_of(worker.step(now_, from(kCoordinator, welcome)))->exit_code, ExitCode::Bug);
  }
}

TEST_F(WorkerTest, ACancelledStepIsLetGoWhereverItIs) {
  const auto cancel = [&](Step s) {
    return step(from(kCoordinator, protocol::Dropped{{{0}, 1, s}, true}));
  };
  computing();
  const core::Outputs while_computing = cancel(0);
  EXPECT_THAT(all_of<core::Cancel>(while_computing), SizeIs(1));
  EXPECT_THAT(sent<protocol::Ask>(while_computing), IsEmpty()) << "the other thread is busy";
  const core::Outputs next = computed(0);
  EXPECT_THAT(sent<protocol::Push>(next), IsEmpty());
  EXPECT_THAT(sent<protocol::Ask>(next), ElementsAre(protocol::Ask{1, 1}));
  EXPECT_THAT(all_of<core::Compute>(begin(1)), SizeIs(1));
  computed(1);
  cancel(1);
  EXPECT_THAT(sent<protocol::PushQuery>(tick()), IsEmpty()) << "it was pushed";
  parameters(0, 2);
  EXPECT_THAT(sent<protocol::Ask>(cancel(2)), ElementsAre(protocol::Ask{1, 3}))
      << "it had not begun";
  EXPECT_THAT(all_of<core::Compute>(begin(3)), SizeIs(1));
}

TEST_F(WorkerTest, HoldsAGradientBackUntilTheStepFloor) {
  WorkerOptions slow = options();
  slow.step_floor = milliseconds(180);
  make(slow);
  computing();
  now_ += milliseconds(60);
  const core::Outputs early = computed(0);
  EXPECT_THAT(sent<protocol::Push>(early), IsEmpty());
  ASSERT_THAT(all_of<core::SetTimer>(early), SizeIs(1));
  EXPECT_EQ(all_of<core::SetTimer>(early)[0].at, milliseconds(180));
  EXPECT_THAT(sent<protocol::Push>(step(core::TimerFired{core::TimerId::StepFloor})), IsEmpty())
      << "too early";
  now_ = milliseconds(180);
  EXPECT_THAT(sent<protocol::Push>(step(core::TimerFired{core::TimerId::StepFloor})), SizeIs(2));
  begin(1);
  computed(1);
  step(from(kCoordinator, protocol::Dropped{{{0}, 1, 1}, true}));
  now_ = milliseconds(360);
  EXPECT_THAT(sent<protocol::Push>(step(core::TimerFired{core::TimerId::StepFloor})), IsEmpty())
      << "cancelled";
}

TEST_F(WorkerTest, ABatchThatFailsIsPushedWithoutSamplesAndAnErrorEndsIt) {
  computing();
  const core::Outputs failed = step(core::GradientComputed{.step = 0, .problem = "a batch of one"});
  EXPECT_THAT(sent<protocol::Push>(failed),
              ::testing::AllOf(SizeIs(2),
                               ::testing::Each(protocol::Push{.push = {{0}, 1, 0}, .failed = 8})));
  EXPECT_EQ(sent<protocol::Progress>(failed)[0].problem, "a batch of one");
  EXPECT_THAT(all_of<core::Compute>(begin(1)), SizeIs(1)) << "it lives on";
  const core::Outputs ended = step(core::GradientComputed{.step = 1, .error = "out of memory"});
  ASSERT_TRUE(stop_of(ended).has_value());
  EXPECT_THAT(sent<protocol::Failed>(ended)[0].why, HasSubstr("out of memory"));
}

// The cached model has these values, under the version of the step.
TEST_F(WorkerTest, AStepHasTheExactValuesOfItsOwnPullEvenIfALaterOneHasArrived) {
  welcome(1);
  servers_up();
  for (const Step s : {0U, 1U}) {
    const protocol::Parameters head{
        .incarnation = 1,
        .step = s,
        .version = s,
        .format = {.has_exact = true, .compression = {Compression::Int8}, .view = s + 1}};
    for (const std::uint32_t server : {0U, 1U})
      step(from(server_node(server), head, payload_of({static_cast<float>(s), 7})));
  }
  const core::Compute compute = all_of<core::Compute>(lease(0)).at(0);
  EXPECT_THAT(floats(compute.exact_parameters.at(1)), ElementsAre(0));
}

// ---- a kind of push that servers may want more of ----

class AskedEncoder final : public GradientEncoder {
 public:
  core::GradientComputed make(Trainer&, const core::Compute&, const std::atomic<bool>&) override {
    return {};
  }
};
class AskedCodes final : public CodeLibrary {
 public:
  Result<std::unique_ptr<GradientCode>> plan(const protocol::Coding&) const override {
    return nullptr;
  }
  std::uint32_t repetition_stragglers(const std::string&) const override { return 0; }
  std::vector<std::vector<std::uint32_t>> place(std::span<const std::uint64_t>,
                                                std::span<const std::vector<std::uint32_t>>,
                                                std::uint32_t,
                                                std::vector<std::uint32_t>) const override {
    return {};
  }
  Result<std::shared_ptr<GradientEncoder>> encoder(const EncoderOptions&) const override {
    return std::make_shared<AskedEncoder>();
  }
  Result<std::unique_ptr<PushMerger>> merger(const protocol::Configure&) const override {
    return nullptr;
  }
};

class AskedWorkerTest : public WorkerTest {
 protected:
  AskedWorkerTest() {
    WorkerOptions asked = options();
    asked.codes = &codes_;
    make(asked);
    step(from(kCoordinator, protocol::Welcome{.attempt = 1,
                                              .incarnation = 1,
                                              .shards = {{0, "s0", 0, 1}, {1, "s1", 1, 1}},
                                              .coding = {"asked", 2, 7}}));
    servers_up();
  }
  core::Outputs ask(std::uint32_t server, Step s) {
    return step(from(server_node(server), protocol::Extend{.push = {{0}, 1, s}}));
  }
  core::Outputs told(std::uint32_t server, Step s, std::string error = {}) {
    return step(core::MoreComputed{server, {{{0}, 1, s}}, payload_of({1}), std::move(error)});
  }

  AskedCodes codes_;
};

TEST_F(AskedWorkerTest, TellsMoreOfItsLastPushUntilItBeginsTheNextStep) {
  EXPECT_THAT(ask(0, 0), IsEmpty()) << "it is yet to begin";
  begin(0);
  EXPECT_THAT(ask(1, 0), IsEmpty()) << "it is yet to be pushed";
  EXPECT_THAT(all_of<core::ComputeMore>(computed(0)), SizeIs(1));
  const core::Outputs first = told(0, 0);
  EXPECT_THAT(receivers<protocol::Extension>(first), ElementsAre(server_node(0)));
  EXPECT_THAT(all_of<core::ComputeMore>(first), SizeIs(1)) << "for the other server";
  EXPECT_THAT(all_of<core::Compute>(begin(1)), IsEmpty()) << "the other thread is busy";
  EXPECT_THAT(all_of<core::Compute>(told(1, 0)), SizeIs(1));
  EXPECT_THAT(ask(0, 0), IsEmpty()) << "it is let go";
  EXPECT_THAT(all_of<core::ComputeMore>(computed(1)), IsEmpty());
}

TEST_F(AskedWorkerTest, AQuestionAboutTheNextStepWaitsForIt) {
  begin(0);
  computed(0);
  EXPECT_THAT(ask(1, 1), IsEmpty());
  begin(1);
  EXPECT_THAT(all_of<core::ComputeMore>(computed(1)), SizeIs(1));
}

TEST_F(AskedWorkerTest, AnIncarnationThatEndedTellsNothing) {
  begin(0);
  computed(0);
  ask(0, 0);
  step(from(kCoordinator, protocol::Expelled{1, "silence"}));
  EXPECT_THAT(told(0, 0, "no room"), IsEmpty());
  EXPECT_THAT(ask(0, 0), IsEmpty());
}

TEST_F(AskedWorkerTest, AFailureToTellMoreEndsIt) {
  begin(0);
  computed(0);
  ask(0, 0);
  EXPECT_THAT(stop_of(told(0, 0, "no room"))->why, HasSubstr("no room"));
}

}  // namespace worker_test
}  // namespace paceline::parameter_server
