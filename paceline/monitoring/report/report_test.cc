#include "paceline/monitoring/report/report.h"

#include <string>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/monitoring/report/figures.h"
#include "paceline/monitoring/report/lost_hosts.h"
#include "paceline/monitoring/report/resumed.h"
#include "paceline/monitoring/report/table.h"

namespace paceline::monitoring {
namespace report_test {

using testing::Contains;
using testing::HasSubstr;
using testing::Not;

Json summary(const std::string& policy) {
  return Json::parse(cat(R"({"run": "r-)", policy, R"(", "exit": "ok", "exit_code": 0,
    "error": null, "policy": ")",
                         policy, R"(", "code": "none", "model": "cnn",
    "data": "fashion_mnist", "seed": 1, "workers": 2, "servers": 2, "seconds": 84.6,
    "setup_seconds": 2.1, "samples": 150000, "target_accuracy": 0.88, "seconds_to_target": 60.3,
    "test_accuracy": 0.889, "train_loss": 0.27, "steps": [1406, 469], "wait_share": [0.003, 0.62],
    "staleness": {"p50": 2, "p95": 6, "max": 10}, "pushes": {"applied": 1875, "dropped": 0,
    "repeated": 1}, "bytes": {"pushed": 1300000000, "pulled": 2600000000},
    "failures": [{"role": "worker", "rank": 1, "cause": "signal", "signal": 9,
    "at_seconds": 31.4, "at_step": 170, "step": 517, "text": "killed <by> somebody"}], "param_sha256": "ab",
    "accuracy": [{"seconds": 20, "version": 4, "step": 16, "accuracy": 0.85, "loss": 0.5},
                 {"seconds": 80, "version": 12, "step": 48, "accuracy": 0.889, "loss": 0.3}],
    "staleness_histogram": [[0, 5], [2, 1000], [90, 7]]})"));
}

std::size_t count(const std::string& text, std::string_view what) {
  std::size_t found = 0;
  for (std::size_t at = text.find(what); at != std::string::npos; at = text.find(what, at + 1)) {
    ++found;
  }
  return found;
}

TEST(DashboardDataTest, ARunWithoutHistoryHasItsResultsAndEvaluations) {
  Json second = summary("bsp");
  second["seed"] = 2;
  const std::vector<ReportRun> runs{{summary("bsp"), "[run]\n"}, {second, ""}};
  const Json data = page_data(runs);
  const Json& first = data.at("runs").at(0);
  EXPECT_EQ(first.at("name"), "r-bsp");
  EXPECT_EQ(first.at("label"), "bsp, seed 1");
  EXPECT_EQ(data.at("runs").at(1).at("label"), "bsp, seed 2");
  EXPECT_EQ(first.at("config"), "[run]\n");
  EXPECT_EQ(first.at("curves").at("test_accuracy").at("values").back(), 0.889);
  EXPECT_EQ(first.at("curves").at("test_accuracy").at("steps").back(), 48);
  EXPECT_THAT(first.at("table"), Contains(Json::array({"test accuracy", "88.90%"})));
}

TEST(DashboardDataTest, ToleratesADamagedSummary) {
  for (const char* text : {"null", "{}", R"({"policy": 3, "accuracy": 7, "steps": [null, "x"]})",
                           R"({"accuracy": [{"seconds": 1e300, "accuracy": 0.5}, null, 3]})",
                           R"({"accuracy": [{"seconds": 1, "step": -1, "loss": 0}]})"}) {
    const std::vector<ReportRun> runs{{Json::parse(text), ""}};
    EXPECT_TRUE(page_data(runs).at("runs").at(0).at("curves").empty()) << text;
    EXPECT_FALSE(report_text(runs).empty());
  }
}

TEST(DashboardDataTest, ARunAndItsResumptionAreOneTraining) {
  Json later = summary("asp");
  later.update(Json{{"resumed", "runs/r-bsp/"}, {"seconds", 10}, {"seconds_to_target", 0.064}});
  later["accuracy"] = Json::parse(R"([{"seconds": 5, "step": 60, "accuracy": 0.9}])");
  const std::vector<ReportRun> runs =
      join_resumed({{later, ""}, {summary("ssp"), ""}, {summary("bsp"), ""}});
  ASSERT_EQ(runs.size(), 2U);
  const Json run = page_data(runs).at("runs").at(0);
  EXPECT_EQ(run["summary"]["seconds_to_target"], 60.3);
  EXPECT_DOUBLE_EQ(run["figures"]["seconds"], 94.6);
  EXPECT_EQ(run["curves"]["test_accuracy"]["seconds"], Json({20, 80, 89.6}));
  EXPECT_EQ(run["losses"].size(), 2U);
}

TEST(DashboardDataTest, TheTrainingTimeIncludesEarlierCoordinators) {
  Json ended = summary("bsp");
  ended["time"] = {{"run_seconds", 5.8}};
  const std::vector<ReportRun> runs{{ended, ""}};
  EXPECT_EQ(page_data(runs)["runs"][0]["figures"]["seconds"], 84.6);
}

TEST(DashboardDataTest, AResumedRunGoesOnWithTheTimeAndTheClockOfTheEarlierOne) {
  Json later = summary("asp");
  later.update(Json{{"resumed", "runs/r-bsp"}, {"seconds", 33}});
  later["failures"][0]["at_seconds"] = 4;
  const Json history = Json::parse(R"({"seconds": 118, "status": {"phase": "training"},
      "clock": {"offset": 85, "resumed": 85, "earlier_seconds": 84.6}})");
  EXPECT_DOUBLE_EQ(figures_json({.history = history})["seconds"], 117.6) << "while it trains";
  const std::vector<ReportRun> alone{{later, "", history}};
  EXPECT_THAT(report_text(alone), HasSubstr("117.6s (33.0s since the resume)"));
  EXPECT_THAT(report_text(alone), HasSubstr("somebody at 89.0 s"));
  const std::string joined = report_text(join_resumed({{summary("bsp"), ""}, alone[0]}));
  for (const char* what : {"117.6s\n", "somebody at 31.4 s", "somebody at 89.0 s"})
    EXPECT_THAT(joined, HasSubstr(what));
}

TEST(ReportTextTest, ATotalCoversTheWholeTrainingOrSaysThatItDoesNot) {
  Json later = summary("asp");
  later.update(Json{{"resumed", "runs/r-bsp"}, {"seconds", 33}, {"ledger", {{"before", 100}}}});
  const std::vector<ReportRun> first{{summary("bsp"), ""}};
  const std::vector<ReportRun> alone{{later, ""}};
  const std::string joined = report_text(join_resumed({first[0], alone[0]}));
  EXPECT_THAT(report_text(first), Not(HasSubstr("resume")));
  for (const std::string& text : {report_text(alone), joined}) {
    for (const char* count : {"1406 · 469", "1 repeated", "1.3 GB", "2.6 GB"})
      EXPECT_THAT(text, HasSubstr(cat(count, " (since the resume)\n")));
    EXPECT_THAT(text, HasSubstr("150000\n"));
  }
  EXPECT_THAT(report_text(alone), HasSubstr("33.0s (since the resume)")) << "it has no history";
  EXPECT_THAT(joined, HasSubstr("117.6s\n"));
}

TEST(ReportTextTest, NamesAKilledHostAlsoBeforeItsTimeout) {
  const Json status = Json::parse(R"({"hosts": [
      {"name": "dead", "presence": "lost"}, {"name": "left", "presence": "leaving"},
      {"name": "vm", "presence": "active", "first_worker": 0, "workers": 1},
      {"name": "half", "presence": "active", "first_worker": 1, "workers": 2},
      {"name": "crashed", "presence": "active", "first_worker": 3, "workers": 1},
      {"name": "back", "presence": "active", "first_worker": 4, "workers": 1}],
    "workers": [{"rank": 0, "host": "vm [10.0.0.2]"}],
    "alerts": [{"kind": "lost", "rank": 0, "at_seconds": 0, "active": true},
               {"kind": "lost", "rank": 1, "at_seconds": 0, "active": true},
               {"kind": "lost", "rank": 3, "at_seconds": 0, "active": true},
               {"kind": "lost", "rank": 4, "at_seconds": 0, "active": false}]})");
  using enum core::FailureCause;
  const std::vector<core::Failure> failures{{.node = worker_node({0}), .cause = Connection},
                                            {.node = worker_node({1}), .cause = Connection},
                                            {.node = worker_node({3}), .cause = Signal},
                                            {.node = worker_node({4}), .cause = Connection}};
  Json earlier = summary("bsp");
  earlier["lost_hosts"] = lost_hosts(status, failures);
  Json later = summary("asp");
  later["resumed"] = "runs/r-bsp";
  EXPECT_THAT(report_text(join_resumed({{earlier, ""}, {later, ""}})),
              HasSubstr("warning: the run has lost the hosts dead, vm [10.0.0.2]\n"));
}

TEST(DashboardDataTest, RunsWithinOnePercentOfTheFastestOneTie) {
  const auto ranking = [](const char* measure, const std::vector<Json>& values) {
    std::vector<ReportRun> runs;
    for (const Json& value : values) runs.push_back({.summary = {{measure, value}}});
    return page_data(runs)["ranking"];
  };
  EXPECT_EQ(ranking("batches_per_second", {98, 99.5, 100})["winners"], Json({2, 1}));
  EXPECT_EQ(ranking("seconds_to_target", {nullptr, 20, 10})["winners"], Json::array({2}));
  EXPECT_EQ(ranking("seconds_to_target", {nullptr, nullptr})["measure"], nullptr);
}

TEST(DashboardDataTest, TheTerminalHasTheWaitsOfTheTimeline) {
  const Json history = Json::parse(R"({"status": {"workers": [
    {"seconds": {"computing": 80, "waiting": 12, "away": 8}}, {"seconds": {"computing": 9}}]}})");
  const std::vector<ReportRun> runs{{summary("bsp"), "", history}};
  EXPECT_THAT(report_text(runs), HasSubstr("12.0% · 0.0%"));
}

TEST(TableTest, ColumnsAreAsWideAsTheirWidestCell) {
  Table table({{"name"}, {"n", Table::Align::Right}, {"doc"}});
  table.add({"é", "10", "x"});
  table.add({"longer"});
  EXPECT_EQ(table.text(),
            "name     n  doc\n"
            "é       10  x\n"
            "longer\n");
}

std::string text_of(const Json& summary) {
  const std::vector<ReportRun> runs{{summary, ""}};
  return report_text(runs);
}

TEST(ReportTextTest, NamesTheCodeAndWhoWasNotNeeded) {
  Json coded = summary("bsp");
  EXPECT_THAT(text_of(coded), Not(HasSubstr("under")));
  EXPECT_THAT(text_of(coded), Not(HasSubstr("cancelled")));
  coded["code"] = "grouped:s=1,d=2";
  coded["pushes"]["cancelled"] = 17;
  EXPECT_THAT(text_of(coded), HasSubstr("bsp under grouped:s=1,d=2"));
  EXPECT_THAT(text_of(coded), HasSubstr("1875 applied, 1 repeated, 17 cancelled"));
  coded["bytes"] = {{"pushed", 30}, {"pulled", 70}, {"saved", 0}};
  EXPECT_THAT(text_of(coded), HasSubstr("no bytes"));
  coded["bytes"]["saved"] = 300;
  EXPECT_THAT(brief_text({.summary = coded}, ""),
              HasSubstr("300 B of 400 B in pushes and pulls (75.0%)"));
}

TEST(ReportTextTest, CountsStepsInLockstepAndBatchesUnderAPolicy) {
  std::vector<ReportRun> runs{{{{"batches", 45}}, ""}};
  EXPECT_THAT(report_text(runs), testing::ContainsRegex("batches +45"));
  runs[0].summary["mode"] = "synchronous";
  EXPECT_THAT(report_text(runs), testing::ContainsRegex("steps +45"));
  EXPECT_THAT(report_text(runs), Not(testing::ContainsRegex("batches +45")));
}

TEST(ReportTextTest, PutsRunsSideBySide) {
  const std::vector<ReportRun> runs{{summary("bsp"), ""}, {summary("asp"), ""}};
  const std::string text = report_text(runs);
  for (const char* what : {"bsp", "asp", "88.0%: 60.3s", "88.90%", "1406 · 469", "0.3% · 62.0%",
                           "2 / 6 / 10", "1.3 GB", "2.6 GB"}) {
    EXPECT_EQ(count(text, what), 2U) << what;
  }
}

TEST(ReportTextTest, SaysWhatWentWrong) {
  Json busy = summary("bsp");
  busy["target_problem"] = "it has skipped versions";
  EXPECT_THAT(text_of(busy), HasSubstr("88.0%: at most 60.3s"));
  EXPECT_THAT(brief_text({.summary = busy}, ""), HasSubstr("warning: it has skipped versions"));
  Json early = summary("bsp");
  early["seconds_to_target"] = early["test_accuracy"] = nullptr;
  EXPECT_THAT(text_of(early), HasSubstr("88.0%: never measured"));
  Json failed = summary("bsp");
  failed["exit"] = "process";
  failed["exit_code"] = 4;
  failed["seconds_to_target"] = nullptr;
  failed["error"] = {{"where", "server 1"}, {"what", "it died"}, {"fix", "see its log"}};
  failed["skipped"] = Json::parse(R"([{"begin": 96, "count": 1, "why": "one sample"}])");
  failed["left_out"] = {{"metrics.jsonl", 0}, {"decisions.jsonl", 12}};
  const std::string text = text_of(failed);
  for (const char* what :
       {"process (exit code 4)", "88.0%: not reached", "12 lines of decisions.jsonl",
        "worker 1: killed <by> somebody at 31.4 s, step 517", "server 1: it died; see its log",
        "1 samples from position 96 were skipped: one sample"}) {
    EXPECT_THAT(text, HasSubstr(what));
  }
  EXPECT_THAT(text, Not(HasSubstr("metrics")));
}

// 75.5% that belong to another model than the one on the disk are worth less than nothing.
TEST(ReportTextTest, SaysWhichVersionWasMeasured) {
  Json late = summary("bsp");
  late["saved_version"] = late["evaluated_version"] = 625;
  EXPECT_THAT(text_of(late), Not(HasSubstr("625")));
  late["evaluated_version"] = 438;
  late["evaluation_problem"] = "it died";
  EXPECT_THAT(text_of(late),
              HasSubstr("88.90% of version 438, but version 625 was saved; it died"));
  late["evaluated_version"] = late["test_accuracy"] = nullptr;
  EXPECT_THAT(text_of(late), HasSubstr("not measured; it died"));
}

TEST(ReportTest, TheEndOfTrainLeavesOneLineForTheModelAndHidesNoTrouble) {
  Json run = summary("bsp");
  EXPECT_THAT(brief_text({.summary = run}, "r.html"), HasSubstr("warning: worker 1: killed"));
  run.erase("failures");
  run.update(Json::parse(R"({"baseline_accuracy": 0.9, "best": {"samples": 8, "epoch": 2},
      "classes": [{"samples": 90, "recall": 1}, {"samples": 1, "recall": 0}],
      "bytes": {"pushed": 1, "saved": 9}})"));
  const std::string brief = brief_text({.summary = run}, "r.html");
  EXPECT_EQ(split(trim(brief), '\n').size(), 5U) << brief;
  EXPECT_THAT(brief, HasSubstr("88.90%"));
}

}  // namespace report_test
}  // namespace paceline::monitoring
