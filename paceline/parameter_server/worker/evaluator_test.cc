#include "paceline/parameter_server/worker/evaluator.h"

#include "tests/fixtures/core/testing.h"

namespace paceline::parameter_server {
namespace evaluator_test {

using namespace core::testing;
using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::SizeIs;

// An evaluator of a run with two servers of one float each, welcomed.
class EvaluatorTest : public ::testing::Test {
 protected:
  EvaluatorTest() : evaluator_({.coordinator = "c", .process_id = 3, .parameter_count = 2}) {
    step(core::Started{});
    step(core::PeerUp{kCoordinator});
    step(from(kCoordinator,
              protocol::Welcome{.attempt = 1, .shards = {{0, "a", 0, 1}, {1, "b", 1, 1}}}));
  }
  core::Outputs step(const core::Input& input) { return evaluator_.step(now_, input); }
  core::Outputs evaluate(std::uint64_t number) {
    return step(from(kCoordinator, protocol::Evaluate{number, 10 * number}));
  }
  core::Outputs parameters(std::uint32_t server, std::uint64_t number) {
    return step(
        from(server_node(server), protocol::Parameters{0, number, 10 * number}, payload_of({1})));
  }

  Evaluator evaluator_;
  Time now_{};
};

TEST_F(EvaluatorTest, ParametersMayComeBeforeTheQuestion) {
  EXPECT_THAT(parameters(0, 1), IsEmpty());
  EXPECT_THAT(parameters(1, 1), IsEmpty());
  EXPECT_THAT(all_of<core::Measure>(evaluate(1)), SizeIs(1));
}

TEST_F(EvaluatorTest, MeasuresOneAfterTheOtherAndAnswersAgainWhenAsked) {
  for (const std::uint64_t number : {1U, 2U}) {
    evaluate(number);
    parameters(0, number);
    EXPECT_THAT(all_of<core::Measure>(parameters(1, number)), SizeIs(number == 1 ? 1 : 0));
  }
  const core::Outputs outputs = step(core::Measured{.number = 1, .accuracy = 0.5, .loss = 0});
  EXPECT_THAT(sent<protocol::Evaluated>(outputs), ElementsAre(protocol::Evaluated{1, 10, 0.5, 0}));
  EXPECT_THAT(all_of<core::Measure>(outputs), SizeIs(1));
  EXPECT_THAT(sent<protocol::Evaluated>(evaluate(1)), SizeIs(1));
}

TEST_F(EvaluatorTest, PullsWhatIsLostNotWhatIsOnItsWay) {
  evaluate(1);
  parameters(0, 1);
  now_ += seconds(2);
  const core::Outputs asked = step(core::TimerFired{core::TimerId::Tick});
  EXPECT_THAT(receivers<protocol::Ping>(asked), ElementsAre(server_node(1)));
  EXPECT_THAT(receivers<protocol::Pull>(asked), IsEmpty());
  EXPECT_THAT(step(from(server_node(1), protocol::Pong{7})), IsEmpty()) << "of another evaluation";
  EXPECT_THAT(receivers<protocol::Pull>(step(from(server_node(1), protocol::Pong{1}))),
              ElementsAre(server_node(1)));
  EXPECT_THAT(receivers<protocol::Pull>(step(core::PeerUp{server_node(1)})),
              ElementsAre(server_node(1)));
  parameters(1, 1);
  EXPECT_THAT(step(from(server_node(1), protocol::Pong{1})), IsEmpty()) << "they came before it";
}

// After a broken link a server has only newer parameters. A new question replaces the open one.
TEST_F(EvaluatorTest, NeverMixesTwoVersions) {
  evaluate(1);
  parameters(0, 1);
  const core::Outputs outputs =
      step(from(server_node(1), protocol::Parameters{0, 1, /*version=*/12}, payload_of({1})));
  EXPECT_THAT(all_of<core::Measure>(outputs), IsEmpty());
  EXPECT_THAT(sent<protocol::Evaluated>(outputs), ElementsAre(protocol::Evaluated{1, 12}));
  evaluate(2);
  parameters(0, 2);
  EXPECT_THAT(all_of<core::Measure>(parameters(1, 2)), SizeIs(1));
}

TEST_F(EvaluatorTest, AFailedMeasurementEndsIt) {
  evaluate(1);
  parameters(0, 1);
  parameters(1, 1);
  const core::Outputs outputs = step(core::Measured{.number = 1, .error = "no data"});
  EXPECT_EQ(stop_of(outputs)->exit_code, ExitCode::Failed);
  EXPECT_THAT(sent<protocol::Failed>(outputs), SizeIs(1));
}

}  // namespace evaluator_test
}  // namespace paceline::parameter_server
