#include "paceline/parameter_server/push/coded/library.h"
#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

// The configuration of a script's run says nothing of partitions.
class PartitionedScript : public CoordinatorTest {
 protected:
  using Lists = std::vector<std::vector<std::uint32_t>>;

  PartitionedScript() {
    options_.stream_unit = StreamUnit::Batches;
    options_.codes = &coded::library();
  }
  core::Outputs join_with(std::uint32_t worker, protocol::DataPartitions partitions,
                          std::uint64_t attempt = 1) {
    protocol::Join join = joining(100 + worker, attempt);
    join.start = R"({"batch_positions": 4})";
    join.partitions = std::move(partitions);
    return step_in(worker_node({worker}), join);
  }
  std::string refusal_of(protocol::DataPartitions partitions) {
    return sent<protocol::Expelled>(join_with(1, std::move(partitions))).at(0).why;
  }
};

TEST_F(PartitionedScript, TheFirstWorkerTurnsTheMethodIntoARepetitionCode) {
  for (const std::string code : {"", "frc:s=1"}) {
    options_.code = code;
    make("bsp", 2, 0);
    servers_in();
    const auto configured = sent<protocol::Configure>(join_with(0, {{30, 67}, {1}}));
    EXPECT_EQ(configured.at(0).coding.partitions, (Lists{{0, 1}}));
    EXPECT_THAT(refusal_of({}), HasSubstr("1 partition, but the run's has 2"));
    EXPECT_THAT(refusal_of({{31, 66}, {0}}), HasSubstr("other sizes"));

    join_with(1, {{30, 67}, {0}});
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    for (std::uint32_t w = 0; w < 2; ++w) say(worker_node({w}), protocol::Ready{w + 1});
    const auto coding = sent<protocol::Welcome>(join_with(0, {{30, 67}, {1}}, 2)).at(0).coding;
    EXPECT_THAT(coding.spec, HasSubstr(code.empty() ? "frc:s=0" : code));
    EXPECT_EQ(coding.partitions, (Lists{{0}, {1}}));
    EXPECT_THAT(coding.ranks, ElementsAre(WorkerId{1}, WorkerId{0}));
  }
}

TEST_F(PartitionedScript, ALaterCoordinatorLearnsThePartitionsFromTheServers) {
  options_.history.term = 1;
  const auto take_over = [&](const protocol::Coding& coding) {
    make("bsp", 2, 0);
    for (std::uint32_t s = 0; s < 2; ++s) {
      step_in(server_node(s),
              protocol::Register{
                  .process_id = 10 + s, .term = 1, .coding = coding, .has_parameters = true});
    }
  };
  take_over({"frc:s=0", 2, 1, {{1}, {0}}, {{0, 2}, {1}}});
  EXPECT_THAT(refusal_of({}), HasSubstr("the run's has 3"));
  EXPECT_EQ(sent<protocol::Welcome>(join_with(0, {{5, 6, 7}, {1}})).at(0).coding.partitions,
            (Lists{{0, 2}, {1}}));
  take_over({});
  EXPECT_THAT(refusal_of({{5, 6, 7}, {1}}), HasSubstr("the run's has 1"));
}

TEST_F(PartitionedScript, AnotherMethodRefusesIt) {
  make("asp", 2, 0);
  servers_in();
  EXPECT_THAT(refusal_of({{30, 67}, {0, 1}}), HasSubstr("--sync bsp"));
}

}  // namespace paceline::parameter_server::coordinator_test
