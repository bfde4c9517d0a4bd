#include "paceline/monitoring/report/status_text.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"

namespace paceline::monitoring {
namespace {

using testing::Contains;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;

Json status_of_hosts(const std::vector<std::string>& hosts) {
  Json status = Json::parse(R"({"phase": "training", "mode": "synchronous", "exact": true,
      "step": 420, "total_steps": 1000, "progress": 0.42, "seconds_left": 130, "speedup": 1.38,
      "samples_per_second": 682, "metrics": {"loss": 0.312}, "workers": []})");
  const auto count = static_cast<double>(hosts.size());
  for (const std::string& host : hosts) {
    status["workers"].push_back({{"rank", status["workers"].size()},
                                 {"host", host},
                                 {"samples_share", 1 / count},
                                 {"samples_per_second", 682 / count},
                                 {"seconds", {{"computing", 8}, {"sending", 1}, {"waiting", 1}}}});
  }
  return status;
}

Json active_alert(const char* kind, int rank, const char* text, const char* fix) {
  return {{"kind", kind}, {"rank", rank},    {"text", text},
          {"fix", fix},   {"at_seconds", 3}, {"active", true}};
}

constexpr Window kPlainWindow{.has_unicode = false, .has_color = false};

TEST(StatusTextTest, ShowsEachMachine) {
  Json status = status_of_hosts({"gpubox", "gpubox", "gpubox", "laptop"});
  status["workers"][3]["present"] = false;
  status["alerts"] = Json::array({active_alert("lost", 3, "worker 3 is lost", "")});
  EXPECT_THAT(status_block(status, "http://localhost:1/", kPlainWindow),
              ElementsAre("paceline training  ########----------  42%  step 420/1000  ETA 2m",
                          "  loss 0.3120  est. speed-up 1.38x  682 samples/s  mode synchronous",
                          "  gpubox (3)  ########--  75% of samples  512/s  waiting 10%",
                          "  laptop      ###-------  25% of samples  away", "! worker 3 is lost",
                          "  http://localhost:1/"));
  EXPECT_EQ(progress_line(status),
            "step 420/1000  loss 0.3120  682 samples/s  est. speed-up 1.38x  ETA 2m  "
            "shares gpubox 75%, laptop 25% (away)");
}

TEST(StatusTextTest, ShowsNothingThatIsUnknown) {
  const Json status = Json::parse(
      R"({"phase": "starting", "mode": "alone", "progress": null, "metrics": 3,
          "workers": [{"host": "a", "present": false, "steps": 0}]})");
  EXPECT_THAT(status_block(status, "", kPlainWindow),
              ElementsAre("paceline starting", "  worker 0  starting"));
  EXPECT_EQ(progress_line(status), "");
}

TEST(StatusTextTest, FitsEachWindowWhateverPeersSend) {
  std::vector<std::string> hosts;
  for (int i = 0; i < 100; ++i) hosts.push_back(cat(i, "\x1b[2J\n\u009bé", std::string(200, 'x')));
  Json status = status_of_hosts(hosts);
  status["alerts"] = std::vector(9, active_alert("silent", 77, hosts[0].c_str(), ""));
  for (const std::size_t columns : {1U, 10U, 40U, 80U, 300U}) {
    for (const std::size_t rows : {1U, 4U, 9U, 24U, 200U}) {
      const auto lines = status_block(status, "http://localhost:1/", {columns, rows, false, false});
      EXPECT_LE(lines.size(), std::min<std::size_t>(rows / 2, 14));
      for (const std::string& line : lines) {
        EXPECT_LT(line.size(), columns);
        EXPECT_THAT(line, testing::MatchesRegex("[ -~]*"));
      }
    }
  }
  const auto lines = status_block(status, "", {.has_color = false});
  EXPECT_THAT(lines[2], HasSubstr("77 [2J  éx")) << "a machine with an alert comes first";
  EXPECT_THAT(lines, Contains("  and 94 more machines"));
  EXPECT_LT(progress_line(status).size(), 500U);
}

TEST(StatusTextTest, PrintsEachAlertAndItsFixOnce) {
  using Kind = core::Topic::Kind;
  AlertFilter filter;
  Json status;
  Json& alerts = status["alerts"] = Json::array({active_alert("silent", 0, "long ago", "")});
  alerts[0]["active"] = false;
  EXPECT_THAT(filter.news(status), IsEmpty());

  EXPECT_TRUE(filter.admits("worker 1 drifts. Restart it"));
  EXPECT_TRUE(filter.admits("worker 2 is lost: it was killed", {Kind::Lost, 2}));
  alerts.push_back(active_alert("drift", 1, "worker 1 drifts", "Restart it"));
  alerts.push_back(active_alert("lost", 2, "worker 2 on laptop was lost", "Read its log"));
  alerts.push_back(active_alert("hang", 3, "worker 3 hangs", "Read its stack"));
  EXPECT_THAT(filter.news(status), ElementsAre("fix for worker 2: Read its log",
                                               "warning: worker 3 hangs\n  fix: Read its stack"));
  EXPECT_FALSE(filter.admits("worker 3 hangs. Read its stack"));
  alerts.push_back(active_alert("silent", 4, "worker 4 on laptop has stopped answering", ""));
  EXPECT_EQ(filter.news(status).size(), 1U);
  EXPECT_TRUE(filter.admits("worker 40 has been silent for 3 s", {Kind::Silent, 40}));
  EXPECT_FALSE(filter.admits("worker 4 has been silent for 3 s", {Kind::Silent, 4}));
  alerts[2]["text"] = "worker 2 on laptop was killed";
  EXPECT_THAT(filter.news(status), IsEmpty());
}

}  // namespace
}  // namespace paceline::monitoring
