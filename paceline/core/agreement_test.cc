#include "paceline/core/agreement.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"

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

}  // namespace paceline::core::agreement_test
