#include "paceline/core/agreement.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/core/verdict.h"

namespace paceline::core::agreement_test {

using ::testing::AllOf;
using ::testing::HasSubstr;
using ::testing::SizeIs;

protocol::Profile machine(std::string name, double lr) {
  return {std::move(name),
          {{.topic = "optimizer",
            .name = "the lr",
            .value = to_text(lr),
            .numbers = {lr},
            .tolerance = 1e-6}}};
}

// Returns the refusal, which must be the same under both coordinators.
std::string why(const protocol::Profile& own, const protocol::Profile& first) {
  const Status split =
      check_agreement(protocol::Enroll{.profile = own}, protocol::Enroll{.profile = first});
  const Status whole =
      check_agreement(protocol::Join{.profile = own}, protocol::Join{.profile = first});
  EXPECT_EQ(split.has_value(), whole.has_value());
  return split ? "" : to_string(split.error());
}

TEST(Agreement, ARefusalNamesBothValuesAndTheOptionThatAcceptsThem) {
  protocol::Profile first = machine("desk", 0.05);
  protocol::Profile own = machine("lap\x1btop", 5);
  EXPECT_THAT(why(own, first), AllOf(HasSubstr("the lr is 5 on lap?top, but 0.05 on the first"),
                                     HasSubstr("--accept-difference optimizer")));
  own.accepted = {"data"};
  EXPECT_NE(why(own, first), "");
  own.accepted = {"optimizer"};
  EXPECT_EQ(why(own, first), "");
  EXPECT_EQ(why(first, own), "") << "either machine may accept it";
}

TEST(Agreement, DifferentDataOnOneMachineSuggestsASeed) {
  const auto with_data = [](std::string name, std::string value) {
    return protocol::Profile{std::move(name), {{.topic = "data", .value = std::move(value)}}};
  };
  EXPECT_THAT(why(with_data("desk", "1"), with_data("desk", "2")), HasSubstr("without a seed"));
  EXPECT_THAT(why(with_data("laptop", "1"), with_data("desk", "2")), HasSubstr("1 on laptop"));
}

TEST(Agreement, ARefusalShowsNothingOfASample) {
  const auto with_sample = [](std::string name, double checksum) {
    return protocol::Profile{std::move(name), {{"data", "sample 0", "", {checksum}}}};
  };
  EXPECT_EQ(why(with_sample("laptop", 77), with_sample("desk", 77)), "");
  EXPECT_THAT(
      why(with_sample("laptop", 78), with_sample("desk", 77)),
      AllOf(HasSubstr("sample 0 is not the same on laptop"), testing::Not(HasSubstr("77"))));
}

TEST(Agreement, RoundingAndFactsOfOneMachineAloneAreNoDifference) {
  EXPECT_EQ(why(machine("laptop", 0.05F), machine("desk", 0.05)), "");
  EXPECT_EQ(why({"laptop"}, machine("desk", 0.05)), "");
  EXPECT_EQ(why(machine("laptop", 0.05), {"desk"}), "");
}

TEST(Agreement, ADoubtfulDifferenceWarnsOnceOnBothScreens) {
  const auto with_torch = [](std::string name, std::string version) {
    return protocol::Profile{std::move(name),
                             {{.topic = "versions",
                               .name = "torch",
                               .value = std::move(version),
                               .is_decisive = false}}};
  };
  const protocol::Profile first = with_torch("desk", "2.9");
  const protocol::Profile own = with_torch("laptop", "2.4");
  EXPECT_EQ(why(own, first), "");
  RunStats stats;
  stats.workers.resize(3);
  Outputs outputs;
  Outbox out;
  out.begin(Time{}, outputs);
  for (WorkerId worker{0}; worker.value < 3; ++worker.value) {
    note_profile(stats, out, worker, worker.value == 0 ? first : own, first);
  }
  ASSERT_THAT(stats.alerts, SizeIs(1));
  EXPECT_THAT(stats.alerts[0].text, HasSubstr("torch is 2.4 on laptop, but 2.9 on the first"));
  EXPECT_THAT(outputs, SizeIs(2)) << "a warning, and a Notice";
  EXPECT_EQ(stats.workers[2].machine, "laptop");
}

TEST(Agreement, AcceptedDataIsADifferenceThatNamesEachMachineUnlessItIsEqual) {
  const auto with_data = [](std::string machine, std::string length) {
    return protocol::Profile{
        std::move(machine), {{"data", "the length", std::move(length)}}, {"data"}};
  };
  const auto reason = [&](const std::vector<protocol::Profile>& others) {
    RunStats stats;
    stats.workers.resize(2);
    Outputs outputs;
    Outbox out;
    out.begin(Time{}, outputs);
    for (const protocol::Profile& own : others)
      note_profile(stats, out, {1}, own, with_data("desk", "10"));
    return stats.pushes.differences.empty() ? "" : stats.pushes.differences.front().text;
  };
  EXPECT_EQ(reason({with_data("laptop", "10"), {"desk", {}, {"data"}}}), "");
  EXPECT_EQ(reason({with_data("a", "20"), with_data("b", "30"), with_data("a", "20")}),
            "a has other data than desk; b has other data than desk");
  EXPECT_EQ(reason({with_data("desk", "20")}), "the workers on desk have different data");
  EXPECT_THAT(reason({{"laptop", {}, {"data"}}}), HasSubstr("laptop has its own data"));
}

protocol::Profile with_frozen(double norm, std::string layout = "bfloat16 [4]") {
  return {"laptop", {{"model", "the frozen tensor w", std::move(layout), {norm}, 0.01}}};
}

TEST(Agreement, FrozenWeightsMayDifferByRoundingAndARealDifferenceNamesItsTensor) {
  const protocol::Enroll first{.untrained = "abc", .profile = with_frozen(1)};
  const Checkpoint checkpoint{.facts = facts_of(first.profile, first.untrained)};
  const auto refusal = [&](const protocol::Profile& own) {
    const Status status = check_agreement({.untrained = "def", .profile = own}, first);
    EXPECT_EQ(check_resume(checkpoint, own, "def").has_value(), status.has_value());
    return status ? "" : to_string(status.error());
  };
  EXPECT_EQ(refusal(with_frozen(1.005)), "");
  EXPECT_THAT(refusal(with_frozen(1.02)), HasSubstr("tensor w is not the same on laptop"));
  EXPECT_THAT(refusal(with_frozen(1, "float16 [4]")), HasSubstr("w is float16 [4] on laptop"));
  EXPECT_THAT(refusal({"laptop"}), HasSubstr("w is absent on laptop"));
  protocol::Profile accepted = with_frozen(2);
  accepted.accepted = {"model"};
  EXPECT_EQ(refusal(accepted), "");

  RunStats stats;
  stats.workers.resize(2);
  Outputs lines;
  Outbox out;
  out.begin(Time{}, lines);
  note_profile(stats, out, {1}, with_frozen(1.005), first.profile);
  note_edits(stats, out, checkpoint, with_frozen(1.005), "def");
  EXPECT_THAT(lines, SizeIs(2));
  EXPECT_TRUE(stats.alerts.empty() && stats.edits.empty());
  EXPECT_THAT(stats.pushes.differences, SizeIs(1)) << "the verdict is only similar";
  note_profile(stats, out, {1}, accepted, first.profile);
  EXPECT_THAT(stats.alerts, SizeIs(1));
}

class Resume : public ::testing::Test {
 protected:
  static protocol::Profile script(const std::string& length, const std::string& lr, double code) {
    return {.facts = {{"data", "the length", length},
                      {.topic = "optimizer", .name = "the lr", .value = lr, .is_editable = true},
                      {"code", "the file train.py", "", {code}},
                      {"code", "the script", "", {code}}}};
  }
  std::string refusal(const protocol::Profile& own, const std::string& frozen = "abc") const {
    const Status status = check_resume(checkpoint_, own, frozen);
    return status ? "" : to_string(status.error());
  }
  // Trains a step with this script, and writes the next checkpoint.
  Assessment resume(const protocol::Profile& own, const std::string& frozen = "abc") {
    EXPECT_EQ(refusal(own, frozen), "");
    RunStats stats{.samples = {.applied = 1}, .lockstep = LockstepStats{}};
    inherit_reasons(checkpoint_, *stats.lockstep);
    Outbox out;
    lines_.clear();
    out.begin(Time{}, lines_);
    for (int term = 0; term < 2; ++term) note_edits(stats, out, checkpoint_, own, frozen);
    checkpoint_.facts = facts_of(own, frozen);
    checkpoint_.samples += 10;
    record_reasons(stats, checkpoint_);
    return assess(stats);
  }

  Checkpoint checkpoint_{.start = R"({"differences": {}, "unchecked": {}})",
                         .samples = 30,
                         .facts = facts_of(script("400", "0.1", 1), "abc")};
  Outputs lines_;
};

TEST_F(Resume, AnUnchangedScriptKeepsItsVerdict) {
  EXPECT_EQ(resume(script("400", "0.1", 1)).verdict, Assessment::Verdict::Same);
  EXPECT_THAT(lines_, SizeIs(0));
}

TEST_F(Resume, OtherDataAndAnotherBaseModelNeedConsent) {
  protocol::Profile own = script("399", "0.1", 1);
  EXPECT_THAT(refusal(own, "def"), AllOf(HasSubstr("length is 399 now, but 400 in the checkpoint"),
                                         HasSubstr("frozen weights is def now, but abc"),
                                         HasSubstr("--accept-difference data,model")));
  own.accepted = {"data"};
  EXPECT_THAT(refusal(own, "def"), HasSubstr("--accept-difference model"));
  own.accepted = {"data", "model"};
  const Assessment found = resume(own, "def");
  ASSERT_EQ(found.verdict, Assessment::Verdict::Different);
  EXPECT_THAT(found.differences[0].text, AllOf(HasSubstr("399"), HasSubstr("def")));
}

TEST_F(Resume, AnEditThatCannotTakeEffectIsRefusedWhateverTheUserAccepts) {
  protocol::Profile own = script("400", "0.001", 1);
  own.accepted = {"optimizer"};
  for (bool* is_editable : {&own.facts[1].is_editable, &checkpoint_.facts[1].is_editable}) {
    *is_editable = false;
    EXPECT_THAT(refusal(own), HasSubstr("the lr is 0.001 now, but 0.1 in the checkpoint"));
    *is_editable = true;
  }
}

TEST_F(Resume, AnEditOfTheCodeGetsOneLineAndADoubt) {
  const Assessment found = resume(script("400", "0.1", 2));
  EXPECT_THAT(lines_, SizeIs(1));
  ASSERT_EQ(found.verdict, Assessment::Verdict::Unchecked);
  EXPECT_EQ(found.unchecked[0].text,
            "edited after step 30: the file train.py is not the same now as in the checkpoint");
}

TEST_F(Resume, TheVerdictNamesTheEditsOfAllResumes) {
  resume(script("400", "0.01", 1));
  resume(script("400", "0.001", 1));
  const Assessment found = resume(script("400", "0.001", 1));
  EXPECT_THAT(lines_, SizeIs(0));
  ASSERT_THAT(found.differences, SizeIs(1));
  EXPECT_THAT(found.differences[0].text, AllOf(HasSubstr("after step 30: the lr is 0.01 now"),
                                               HasSubstr("after step 40: the lr is 0.001 now")));
}

}  // namespace paceline::core::agreement_test
