#include "paceline/parameter_server/data_set.h"
#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

class DataSetAgreementTest : public CoordinatorTest {
 protected:
  // Host i has worker i.
  void make_hosts(std::uint32_t hosts, std::uint32_t min_machines) {
    for (std::uint32_t i = 0; i < hosts; ++i)
      options_.machines.push_back({.first_worker = i, .workers = 1, .is_local = i == 0, .id = i});
    options_.quorum = {.machines = min_machines, .timeout = std::chrono::seconds(1000)};
    options_.stream_unit = StreamUnit::Batches;
    make("bsp", 1);
  }
  core::Outputs state(std::uint32_t worker, std::vector<std::string> names,
                      std::vector<std::uint64_t> sizes, bool is_named = true) {
    const protocol::DataPartitions own{.sizes = std::move(sizes), .names = std::move(names)};
    return step_in(worker_node({worker}), protocol::OwnPartitions{"host", own, is_named});
  }
  core::Outputs state_totals(std::uint32_t worker, const std::string& name,
                             protocol::Totals totals) {
    return step_in(worker_node({worker}),
                   protocol::OwnPartitions{
                       "host", {.sizes = {3}, .names = {name}}, true, {std::move(totals)}});
  }
  static std::string refusal(const core::Outputs& outputs) {
    const auto expelled = sent<protocol::Expelled>(outputs);
    return expelled.empty() ? "" : expelled[0].why;
  }
  static protocol::DataSet north_and_south(std::vector<std::uint32_t> held) {
    return {{{3, 5}, std::move(held), {"north", "south"}}};
  }
};

TEST_F(DataSetAgreementTest, TheSetIsTheUnionOfAllHostsThatStart) {
  make_hosts(3, 2);
  EXPECT_THAT(sent<protocol::DataSet>(state(0, {"south"}, {5})), IsEmpty());
  EXPECT_THAT(sent<protocol::DataSet>(state(2, {"south"}, {5})), IsEmpty())
      << "the third host is there, and could not add its data later";
  EXPECT_THAT(sent<protocol::DataSet>(state(1, {"north", "south"}, {3, 5})),
              ElementsAre(north_and_south({1}), north_and_south({0, 1}), north_and_south({1})));

  EXPECT_THAT(sent<protocol::DataSet>(state(2, {"north"}, {3})), ElementsAre(north_and_south({0})));
  EXPECT_THAT(refusal(state(2, {"west"}, {3})), HasSubstr("no partition 'west'"));
  EXPECT_THAT(refusal(state(2, {"north"}, {4})), HasSubstr("4 samples on host, but 3"));
}

TEST_F(DataSetAgreementTest, AScriptThatEndsFirstDoesNotShrinkTheSet) {
  options_.stream_unit = StreamUnit::Batches;
  make("bsp", 2);
  state(0, {"north"}, {3});
  step(core::ProcessDied{.node = worker_node({1}), .exit_code = 1});
  const core::Outputs outputs = step(core::TimerFired{core::TimerId::Tick});
  EXPECT_THAT(sent<protocol::DataSet>(outputs), IsEmpty());
  EXPECT_THAT(stop_of(outputs).value_or(core::Stop{}).why, HasSubstr("worker 1 has ended"));
}

TEST_F(DataSetAgreementTest, OnlyNamedPartitionsOfOneSizeAreCopies) {
  make_hosts(2, 2);
  state(0, {"box"}, {5}, false);
  EXPECT_THAT(refusal(state(1, {"box"}, {5}, false)), HasSubstr("PACELINE_NAME"));
  state(0, {"box"}, {5});
  EXPECT_THAT(refusal(state(1, {"box"}, {6})), HasSubstr("6 samples"));
  EXPECT_THAT(sent<protocol::DataSet>(state(1, {"box"}, {5})), SizeIs(2));
}

TEST_F(DataSetAgreementTest, ALaterCoordinatorAndAResumeKeepTheSet) {
  make_hosts(1, 1);
  state(0, {"north", "south"}, {3, 5});
  options_.history = {.term = 1, .before = stats()};
  make("bsp", 1);
  EXPECT_THAT(sent<protocol::DataSet>(state(0, {"south"}, {5})), ElementsAre(north_and_south({1})));

  core::Checkpoint checkpoint{.inputs = data_set_text(north_and_south({}))};
  options_.history = {.resume = std::make_shared<core::Checkpoint>(checkpoint)};
  make("bsp", 1);
  EXPECT_THAT(sent<protocol::DataSet>(state(0, {"south"}, {5})), ElementsAre(north_and_south({1})));

  checkpoint.inputs = R"({"partitions": ["south"], "samples": [5, 0]})";
  options_.history = {.resume = std::make_shared<core::Checkpoint>(checkpoint)};
  make("bsp", 1);
  EXPECT_THAT(refusal(state(0, {"south"}, {5})), HasSubstr("without paceline.partitioned()"));
}

TEST_F(DataSetAgreementTest, TotalsCountEachPartitionOnceAndOutlastAResume) {
  make_hosts(3, 3);
  const protocol::Totals north = {{"sum", "[2]", {0.1, 2}}, {"cats", "number", {4}}};
  state_totals(0, "north", north);
  state_totals(1, "north", north);
  const auto answers =
      sent<protocol::DataSet>(state_totals(2, "south", {{"sum", "[2]", {0.2, 5}}}));
  const protocol::Totals sums = {{"cats", "number", {4}}, {"sum", "[2]", {0.1 + 0.2, 7}}};
  ASSERT_THAT(answers, SizeIs(3));
  for (const protocol::DataSet& answer : answers) EXPECT_EQ(answer.totals, sums);

  const core::Checkpoint checkpoint{.inputs = data_set_text(answers[0])};
  options_.history = {.resume = std::make_shared<core::Checkpoint>(checkpoint)};
  make("bsp", 1);
  EXPECT_THAT(sent<protocol::DataSet>(state_totals(0, "north", north)), ElementsAre(answers[0]));
  EXPECT_THAT(refusal(state_totals(0, "north", {{"dogs", "number", {1}}})),
              HasSubstr("without the total dogs"));
}

TEST_F(DataSetAgreementTest, TotalsThatCannotBeAddedAreRefused) {
  make_hosts(2, 2);
  state_totals(0, "north", {{"sum", "[2]", {1, 2}}});
  EXPECT_THAT(refusal(state(1, {"south"}, {3})), HasSubstr("asks for totals"));
  const core::Outputs outputs = state_totals(1, "south", {{"sum", "[1]", {1}}});
  EXPECT_THAT(sent<protocol::Expelled>(outputs), SizeIs(2));
  EXPECT_THAT(refusal(outputs), HasSubstr("sum is [1] in one partition, but [2] in another"));
}

TEST_F(DataSetAgreementTest, TheRunEndsIfItRefusesTheOnlyHolderOfAPartitionAtItsStart) {
  for (const bool is_copy : {false, true}) {
    make_hosts(2, 2);
    servers_in();
    state(0, {"north"}, {3});
    state(1, {is_copy ? "north" : "south"}, {3});
    core::Outputs outputs;
    for (const std::uint32_t worker : {0U, 1U}) {
      protocol::Join join = joining(100 + worker, 1);
      join.inputs = {'x'};  // Only scripts on partitioned data have any.
      join.profile.facts = {{"data", "the list of classes", worker == 0 ? "ash" : "oak"}};
      outputs = step_in(worker_node({worker}), join);
    }
    EXPECT_THAT(is_copy ? refusal(outputs) : stop_of(outputs).value_or(core::Stop{}).why,
                HasSubstr("classes is oak"));
    EXPECT_EQ(stop_of(outputs).has_value(), !is_copy);
    options_.machines.clear();
  }
}

TEST(DataSetText, ASetWithoutTotalsKeepsTheTextOfItsCheckpoints) {
  EXPECT_EQ(data_set_text({{.sizes = {5}, .names = {"south"}}}),
            R"({"partitions":["south"],"samples":[5]})");
}

TEST_F(DataSetAgreementTest, TheWaitOutlastsTheStartTimeoutAndEndsAtItsOwn) {
  options_.timeouts.start = std::chrono::seconds(100);
  options_.timeouts.server = std::chrono::hours(1);
  make_hosts(1, 2);
  state(0, {"north"}, {3});
  std::optional<core::Stop> stop;
  while (!stop) {
    now_ += std::chrono::milliseconds(250);
    stop = stop_of(step(core::TimerFired{core::TimerId::Tick}));
  }
  EXPECT_THAT(stop->why, HasSubstr("within 1000"));
  EXPECT_THAT(stop->why, HasSubstr("1 of 2 hosts"));
}

}  // namespace paceline::parameter_server::coordinator_test
