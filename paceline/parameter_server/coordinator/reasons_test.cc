#include "paceline/parameter_server/coordinator/reasons.h"

#include "paceline/core/verdict.h"
#include "paceline/protocol/validate.h"
#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

// One script trains batches of 8 samples under BSP.
class ReasonsTest : public CoordinatorTest {
 protected:
  using Effect = protocol::Finding::Effect;
  static constexpr const char* kStart = R"({"batch_positions":8})";

  ReasonsTest() { options_.stream_unit = StreamUnit::Batches; }

  // Returns the script's Welcome.
  protocol::Welcome begin() {
    make("bsp", 1, 0);
    servers_in();
    protocol::Join join = joining(100, 1, 10, 800);
    join.start = kStart;
    join.has_script_state = join.caches_model = true;
    const auto welcomes = sent<protocol::Welcome>(step_in(worker_node({0}), join));
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    say(worker_node({0}), protocol::Ready{1});
    next_step_ = 0;
    return welcomes.at(0);
  }
  protocol::Welcome resume(core::Checkpoint checkpoint) {
    options_.history.resume = std::make_shared<const core::Checkpoint>(std::move(checkpoint));
    return begin();
  }
  core::Outputs train() { return held({{0}, 1, next_step_++}, 8); }
  void report(Effect effect, const std::string& kind) {
    say(worker_node({0}), protocol::Finding{effect, kind, "why"});
  }
  void send_state() {
    say(worker_node({0}), protocol::ScriptState{7, sizeof(float)});
    step(from(worker_node({0}), protocol::Chunk{7, 0}, payload_of({1})));
  }
  core::Checkpoint collect() {
    return all_of<core::Save>(give_the_model(stats().version)).at(0).checkpoint;
  }
  core::Checkpoint save(const core::Input& request = core::StopRequested{}) {
    step(request);
    send_state();
    return collect();
  }
  std::string_view verdict() const { return to_string(core::assess(stats()).verdict.value()); }
  std::string_view verdict_after(core::Checkpoint checkpoint) {
    resume(std::move(checkpoint));
    train();
    return verdict();
  }
  // Returns the statistics with which a later coordinator begins.
  core::RunStats taken_over(core::RunHistory history, const core::Checkpoint* restored = nullptr) {
    options_.history = std::move(history);
    core::Outbox out;
    Metrics metrics(options_, out);
    if (restored != nullptr) metrics.begin_at(restored);
    return metrics.stats();
  }

  Step next_step_ = 0;
};

TEST_F(ReasonsTest, EachResumeKeepsTheVerdictOfAPeriodicOrALastCheckpoint) {
  const std::tuple<Effect, std::string, std::string_view> table[] = {
      {Effect::Difference, "", "same"},
      {Effect::Difference, "random_draws", "similar"},
      {Effect::Unchecked, "slicing", "unchecked"},
      {Effect::Difference, "policy", "different"}};
  for (const auto& [effect, kind, expected] : table) {
    SCOPED_TRACE(expected);
    options_.history = {};
    begin();
    if (!kind.empty()) report(effect, kind);
    train();
    EXPECT_EQ(verdict_after(save(core::SaveNow{})), expected);
    EXPECT_EQ(verdict_after(save()), expected);
    EXPECT_EQ(stats().samples.before, 2U);
  }
}

TEST_F(ReasonsTest, AnOlderCheckpointStaysUnchecked) {
  begin();
  train();
  core::Checkpoint older = save();
  older.start = kStart;
  EXPECT_EQ(verdict_after(older), "unchecked");
  EXPECT_EQ(verdict_after(save()), "unchecked");
}

TEST_F(ReasonsTest, TheScriptsGetTheStartWithoutReasons) {
  begin();
  report(Effect::Difference, "policy");
  train();
  EXPECT_EQ(resume(save()).start, kStart);
  EXPECT_EQ(stats().start, kStart);
}

TEST_F(ReasonsTest, AFindingCountsUntilTheLastCheckpointIsWritten) {
  begin();
  train();
  step(core::StopRequested{});
  send_state();
  give(0, 1);
  coordinator_->step(now_,
                     from(server_node(1), protocol::ShardState{1, 1}, payload_of({1, 2, 3, 4, 5})));
  say(worker_node({0}), protocol::Audited{.refusal = "a bad loss"});
  const core::Outputs outputs = step(core::Saved{});
  ASSERT_THAT(all_of<core::Save>(outputs), SizeIs(1));
  EXPECT_TRUE(stop_of(outputs));
  EXPECT_EQ(verdict_after(all_of<core::Save>(outputs)[0].checkpoint), "different");
}

TEST_F(ReasonsTest, AnOutdatedStateOfTheScriptIsADoubtOnlyForAResume) {
  begin();
  send_state();
  for (int steps = 0; steps < 3; ++steps) train();
  step(core::SaveNow{});
  say(worker_node({0}), protocol::ScriptState{});
  const auto saved = std::make_shared<const core::Checkpoint>(collect());
  EXPECT_EQ(verdict(), "same");
  const core::RunStats before = stats();
  EXPECT_EQ(verdict_after(*saved), "unchecked");
  const core::RunHistory lost_server{
      .resume = saved, .term = 1, .before = before, .restores = true};
  EXPECT_THAT(taken_over(lost_server).pushes.unchecked, IsEmpty());
}

TEST_F(ReasonsTest, ALeaderWithoutStatisticsKnowsOnlyTheStepsOfItsCheckpoint) {
  begin();
  report(Effect::Difference, "random_draws");
  train();
  const auto saved = std::make_shared<const core::Checkpoint>(save());
  const core::RunHistory history{.resume = saved, .term = 1, .restores = true};
  EXPECT_THAT(taken_over(history).pushes.differences, SizeIs(1));
  EXPECT_THAT(taken_over(history).pushes.unchecked, IsEmpty());
  core::Checkpoint of_a_worker = *saved;
  of_a_worker.samples += 8;
  EXPECT_THAT(taken_over(history, &of_a_worker).pushes.unchecked, SizeIs(1));
}

TEST_F(ReasonsTest, TheGuardDoesNotTakeTheReturnOfAnEarlierRunForItsOwn) {
  begin();
  report(Effect::Difference, StalenessGuard::kReturnKind);
  train();
  EXPECT_EQ(verdict_after(save()), "different");
  EXPECT_EQ(save().policy_state.guard, protocol::GuardState{});
}

TEST_F(ReasonsTest, AWorkerGetsEachReasonOnceBeforeTheNextMarker) {
  begin();
  train();
  core::Checkpoint edited = save();
  edited.edits = {{core::kEdit, std::string(3000, 'x')}};
  resume(edited);
  report(Effect::Unchecked, "slicing");
  std::vector<protocol::Message> messages;
  for (const core::Send& send : all_of<core::Send>(train())) {
    if (send.to == worker_node({0})) messages.push_back(send.message);
  }
  ASSERT_GE(messages.size(), 2U);
  EXPECT_EQ(std::get<protocol::Finding>(messages[0]).kind, "slicing");
  EXPECT_TRUE(std::holds_alternative<protocol::CommitMarker>(messages[1]));
  EXPECT_THAT(sent<protocol::Finding>(train()), IsEmpty());

  core::Outputs outputs;
  core::Outbox out;
  out.begin(now_, outputs);
  ReasonRelay relay(out, stats());
  for (const Incarnation incarnation : {1U, 1U, 2U}) relay.tell({0}, incarnation);
  const auto findings = sent<protocol::Finding>(outputs);
  ASSERT_THAT(findings, SizeIs(4));
  EXPECT_EQ(findings[1].kind, core::kEdit);
  EXPECT_EQ(protocol::validate(findings[1]), "");
}

}  // namespace paceline::parameter_server::coordinator_test
