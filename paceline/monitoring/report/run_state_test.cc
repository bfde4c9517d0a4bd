#include "paceline/monitoring/report/run_state.h"

#include <gtest/gtest.h>

namespace paceline::monitoring {
namespace run_state_test {

TEST(RunStateTest, OnlyAnExitOfZeroIsFinished) {
  const auto text_of = [](const Json& exit, std::optional<double> stale_seconds) {
    return run_state({{"phase", "done"}, {"exit", exit}}, {}, stale_seconds).text;
  };
  EXPECT_EQ(text_of("ok", 0), "finished");
  EXPECT_EQ(text_of("interrupted", 0), "stopped");
  EXPECT_EQ(text_of("terminated", {}), "stopped");
  EXPECT_EQ(text_of("process", {}), "failed");
  EXPECT_EQ(text_of(nullptr, 0), "finishing");
  EXPECT_EQ(text_of(nullptr, {}), "outcome unknown");
  EXPECT_EQ(run_state({{"exit", "ok"}}, {{"exit", "process"}}, {}).text, "failed");
}

TEST(RunStateTest, OnlyTheHostOfTheMainScriptKnowsThatItHasFinished) {
  const Json status = {{"exit", "ok"}, {"script_end_unknown", true}};
  EXPECT_EQ(run_state(status, {}, {}).name, "trained");
  EXPECT_EQ(run_state(status, {{"exit", "ok"}}, {}).name, "trained");
  EXPECT_EQ(run_state(status, {{"exit", "process"}}, {}).name, "failed");
}

TEST(RunStateTest, AHealthyWorkerHasNotLeftARunThatWaitsForHosts) {
  const Json status = Json::parse(R"({"phase": "starting", "seconds": 0, "min_hosts": 2,
    "hosts": [{"presence": "active"}],
    "workers": [{"rank": 0, "machine": "vm", "present": false, "steps": 0}]})");
  const Json state = state_json(status, {}, 0);
  EXPECT_EQ(state["text"], "Waiting for 1 of 2 hosts");
  EXPECT_EQ(state["workers"][0]["name"], "worker 0 on vm");
  EXPECT_EQ(state["workers"][0]["text"], "starting");
}

TEST(RunStateTest, ARunWithALateWorkerIsNotCalm) {
  Json status = Json::parse(R"({"phase": "training", "workers": [{"state": "computing"}]})");
  EXPECT_EQ(state_json(status, {}, 0)["calm"], true);
  EXPECT_EQ(state_json(status, {}, 6)["text"], "Silent");
  status["workers"][0]["state"] = "late";
  EXPECT_EQ(state_json(status, {}, 0)["calm"], false);
  EXPECT_EQ(state_json(status, {}, 0)["text"], "Training, 1 worker late");
  EXPECT_EQ(state_json(status, {}, 0)["tone"], "warn");
  EXPECT_EQ(state_json(status, {}, 0)["workers"][0]["tone"], "warn");
}

}  // namespace run_state_test
}  // namespace paceline::monitoring
