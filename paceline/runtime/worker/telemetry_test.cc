#include "paceline/runtime/worker/telemetry.h"

#include <string>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

namespace paceline::runtime {
namespace {

class TelemetrySenderTest : public testing::Test {
 protected:
  // The role answers with `message`. Returns the names of all that is sent.
  std::string step(double seconds, const core::Input& input,
                   protocol::Message message = protocol::Ping{}) {
    const auto role = [&](Time, const core::Input&) {
      return core::Outputs{core::Send{kCoordinator, message, nullptr}};
    };
    const net::Counters counters{.bytes_in = 7, .payload_bytes_out = 9};
    std::string names;
    for (const core::Output& output : sender_.step(from_seconds(seconds), input, role, counters)) {
      const protocol::Message& sent = std::get<core::Send>(output).message;
      names += std::string(protocol::name_of(sent)) + " ";
      if (const auto* telemetry = std::get_if<protocol::Telemetry>(&sent)) last_ = *telemetry;
    }
    return names;
  }

  const core::Input tick_ = core::TimerFired{core::TimerId::Tick};
  TelemetrySender sender_;
  protocol::Telemetry last_;
};

TEST_F(TelemetrySenderTest, KeepsMetricsUntilTheRoleHasALinkAndSendsOnceASecond) {
  sender_.add({"loss", 1, 0.5, 8});
  sender_.add({"", 1, 0.5, 8});  // The coordinator would break the link.
  EXPECT_EQ(step(1, tick_), "Ping ");
  EXPECT_EQ(step(2, core::PeerUp{kCoordinator}, protocol::Enroll{}), "Enroll ");
  EXPECT_EQ(step(2.5, tick_), "Ping Telemetry ");
  EXPECT_EQ(last_.metrics, (std::vector<protocol::Metric>{{"loss", 1, 0.5, 8}}));
  EXPECT_EQ(std::pair(last_.received_bytes, last_.sent_bytes), std::pair(7UL, 9UL));
  EXPECT_GT(last_.memory_bytes, 0U);
  EXPECT_EQ(step(3, tick_), "Ping ");
  EXPECT_EQ(step(3.5, tick_), "Ping Telemetry ");
  EXPECT_TRUE(last_.metrics.empty());
  EXPECT_EQ(step(9, core::PeerDown{kCoordinator, "cut"}), "Ping ");
}

TEST_F(TelemetrySenderTest, SendsOnRequestAndBeforeTheWorkerLeaves) {
  std::vector<core::Input> posted;
  sender_.attach([&](core::Input input) { posted.push_back(std::move(input)); });
  step(1, core::PeerUp{kCoordinator});
  step(1, tick_);
  sender_.add({"loss", 1, 0.5, 8});
  sender_.flush();
  ASSERT_EQ(posted.size(), 1U);
  EXPECT_EQ(step(1, posted[0]), "Telemetry ");
  EXPECT_EQ(step(1, tick_, protocol::Goodbye{}), "Telemetry Goodbye ");
}

}  // namespace
}  // namespace paceline::runtime
