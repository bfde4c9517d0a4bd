#include "paceline/monitoring/report/summary.h"

#include <filesystem>
#include <set>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/monitoring/report/outcome_text.h"
#include "paceline/monitoring/report/report.h"

namespace paceline::monitoring {
namespace summary_test {

using namespace std::chrono_literals;

store::RunSpec demo() {
  store::RunSpec config;
  config.run.seed = 7;
  config.train.samples = 640;
  config.train.target_accuracy = 0.88;
  config.cluster.workers = 2;
  return config;
}

// Two workers, ten seconds from the first release (at 3 s) to the last update.
core::RunStats ended() {
  core::RunStats stats;
  stats.phase = core::Phase::Done;
  stats.started = 3s;
  stats.last_applied = 13s;
  stats.now = 15s;
  stats.version = 19;
  stats.samples.applied = 640;
  stats.train_loss = 0.25;
  stats.workers = {{.steps = 15, .waited = 1s}, {.steps = 5, .waited = 2500ms}};
  stats.pushes.staleness = {{0, 8}, {1, 2}, {2, 9}, {7, 1}};
  stats.pushes.applied = 20;
  stats.pushes.dropped = 2;
  stats.pushes.repeated = 3;
  stats.pushes.failed = 2;
  stats.model.saved = 19;
  stats.samples.skipped = 64;
  stats.skipped = {{96, 1, {1}, 2, "one sample"}};
  stats.pushes.barriers = 4;
  stats.samples.leases_lost = 1;
  stats.bytes.pushed = 8000000000;
  stats.bytes.pulled = 9000000000;
  stats.failures = {
      {.node = worker_node(WorkerId{1}),
       .cause = core::FailureCause::Signal,
       .signal = 9,
       .text = "killed",
       .at = 4500ms,
       .at_step = 5},
      {.node = kEvaluator, .cause = core::FailureCause::Exit, .exit_code = 3, .at = 5s}};
  stats.evaluations = {{.at = 5s, .version = 10, .samples = 320, .accuracy = 0.885, .loss = 0.4},
                       {.at = 10s, .version = 19, .samples = 640, .accuracy = 0.89, .loss = 0.3}};
  stats.target_reached = 5s;
  stats.model.sha256 = "ab12";
  return stats;
}

std::vector<std::string> closing_lines(const store::RunSpec& config, const core::RunStats& stats,
                                       const std::string& model, const Json& history = {},
                                       std::size_t room = kClosingLines) {
  const ReportRun run{.summary = summary_json(config, stats, {}), .history = history};
  return outcome_lines(config, stats, run, model, room);
}

TEST(SummaryTest, HasTheFieldsOfTheContract) {
  const Json summary =
      summary_json(demo(), ended(),
                   {.run = "a-run",
                    .exit_code = ExitCode::Ok,
                    .setup_seconds = 2.1,
                    .saved = {.model = "final.safetensors", .left_out = {{"metrics.jsonl", 3}}}});
  // As in docs/reference/json.md, in its order; other fields may stand between.
  const Json contract = Json::parse(R"({
    "run": "a-run", "exit": "ok", "policy": "elastic_bsp:15", "code": "none", "seed": 7,
    "workers": 2, "servers": 2, "seconds": 10.0, "setup_seconds": 2.1, "batches": 20, "samples": 640,
    "target_accuracy": 0.88, "seconds_to_target": 5.0, "test_accuracy": 0.89, "train_loss": 0.25,
    "verdict": null, "exact": null, "differences": [], "unchecked": [], "target_problem": null,
    "steps": [15, 5], "wait_share": [0.1, 0.25], "staleness": {"p50": 1, "p95": 2, "max": 7},
    "pushes": {"applied": 20, "dropped": 2, "repeated": 3, "failed": 2, "cancelled": 0},
    "evaluated_version": 19, "saved_version": 19, "model_file": "checkpoints/final.safetensors",
    "model_problem": null, "samples_skipped": 64, "left_out": {"metrics.jsonl": 3},
    "skipped": [{"begin": 96, "count": 1, "worker": 1, "step": 2, "why": "one sample"}],
    "bytes": {"pushed": 8000000000, "pulled": 9000000000, "saved": null}, "param_sha256": "ab12"})");
  for (const auto& [name, value] : contract.items()) {
    EXPECT_EQ(summary.value(name, Json("left out")), value) << name;
  }
  EXPECT_EQ(summary["failures"], Json::parse(R"([
    {"role": "worker", "rank": 1, "cause": "signal", "signal": 9, "exit_code": null,
     "machine": null, "at_seconds": 4.5, "at_step": 5, "step": null, "text": "killed"},
    {"role": "evaluator", "rank": 0, "cause": "exit", "signal": null, "exit_code": 3,
     "machine": null, "at_seconds": 5.0, "at_step": null, "step": null, "text": null}])"));
  EXPECT_EQ(summary["accuracy"][0], Json::parse(R"(
    {"seconds": 5.0, "samples": 320, "step": 10, "version": 10, "accuracy": 0.885, "loss": 0.4})"));
  EXPECT_EQ(summary["staleness_histogram"], Json::parse("[[0, 8], [1, 2], [2, 9], [7, 1]]"));
  EXPECT_EQ(summary["accuracy"][1]["step"], summary["batches"]);
  EXPECT_EQ(summary["leases_lost"], 1);
  EXPECT_TRUE(summary["error"].is_null());
}

TEST(SummaryTest, NamesSkippedEvaluationsBeforeTheTarget) {
  core::RunStats stats = ended();
  const auto problem = [&] { return summary_json(demo(), stats, {})["target_problem"].dump(); };
  stats.evaluations[1].previous_due = 480;
  EXPECT_EQ(problem(), "null") << "the first evaluation has reached the target";
  stats.evaluations[0].accuracy = 0.5;
  EXPECT_THAT(problem(), testing::HasSubstr("skipped versions between 5.0 and 10.0 s"));
  stats.evaluations[1].previous_due = 320;
  EXPECT_EQ(problem(), "null");
}

TEST(SummaryTest, WhatDoesNotApplyIsNullNeverLeftOut) {
  store::RunSpec config = demo();
  config.train.target_accuracy.reset();
  core::RunStats stats;
  stats.workers.resize(2);
  const Error error{Code::Unavailable, "server 1 died", "see its log", "server 1"};
  const Json early =
      summary_json(config, stats, {.run = "r", .exit_code = ExitCode::Failed, .error = error});
  const Json whole = summary_json(demo(), ended(), {.run = "r"});
  std::set<std::string> names;
  for (const auto& [name, value] : whole.items()) names.insert(name);
  for (const auto& [name, value] : early.items()) names.erase(name);
  EXPECT_THAT(names, testing::IsEmpty());
  for (const char* name : {"seconds", "setup_seconds", "target_accuracy", "seconds_to_target",
                           "test_accuracy", "train_loss", "param_sha256"}) {
    EXPECT_TRUE(early[name].is_null()) << name;
  }
  EXPECT_EQ(early["exit"], "process");
  EXPECT_EQ(early["error"]["what"], "server 1 died");
  EXPECT_EQ(early["wait_share"], Json::parse("[null, null]"));
  EXPECT_EQ(early["staleness"], Json::parse(R"({"p50": null, "p95": null, "max": null})"));
}

// An evaluation may be answered late, and the last one not at all.
TEST(SummaryTest, TheAccuracyIsThatOfTheSavedModelIfItWasMeasured) {
  core::RunStats stats = ended();
  stats.model.saved = 10;
  EXPECT_EQ(summary_json(demo(), stats, {.run = "r"})["test_accuracy"], 0.885);
  stats.model.saved = 11;
  const Json summary = summary_json(demo(), stats, {.run = "r", .saved = {.model = "m"}});
  EXPECT_EQ(summary["test_accuracy"], 0.89);
  EXPECT_EQ(summary["evaluated_version"], 19);
  EXPECT_EQ(summary["saved_version"], 11);
  EXPECT_EQ(summary["evaluation_problem"], "the evaluator was lost: ");
}

// One update at the very moment of the first release: no division by nothing.
TEST(SummaryTest, ARunOfNoTimeHasNoShares) {
  core::RunStats stats = ended();
  stats.last_applied = stats.started;
  const Json summary = summary_json(demo(), stats, {.run = "r"});
  EXPECT_EQ(summary["seconds"], 0.0);
  EXPECT_EQ(summary["wait_share"], Json::parse("[null, null]"));
}

TEST(SummaryTest, IsValidJsonWhateverTheNumbersAndNames) {
  store::RunSpec config = demo();
  config.run.seed = 9223372036854775807;
  config.model.name = "not UTF-8: \xff";
  core::RunStats stats = ended();
  stats.train_loss = std::numeric_limits<double>::quiet_NaN();
  stats.evaluations.back().loss = std::numeric_limits<double>::infinity();
  const std::string text = summary_text(summary_json(config, stats, {.run = "r"}));
  const Json again = Json::parse(text, nullptr, false);
  ASSERT_FALSE(again.is_discarded()) << text;
  EXPECT_EQ(again["seed"], 9223372036854775807);
  EXPECT_TRUE(again["train_loss"].is_null());
  EXPECT_TRUE(text.ends_with("}\n"));
}

TEST(SummaryTest, TheConfigurationAsJsonIsNestedAndComplete) {
  const Json json = config_json(demo());
  EXPECT_EQ(json["train"]["samples"], 640);
  EXPECT_TRUE(json["train"]["epochs"].is_null());
  EXPECT_EQ(json["optimizer"]["schedule"]["name"], "constant");
  EXPECT_EQ(json["cluster"]["step_floor_ms"], Json::array());
  EXPECT_EQ(json.flatten().size(), store::config_keys().size());
}

TEST(SummaryTest, ErrorsHaveTheExitCodeThatScriptsKeyOn) {
  const auto code = [](Code of) { return to_int(exit_code_of({.code = of, .what = "x"})); };
  EXPECT_EQ(code(Code::InvalidArgument), 2);
  EXPECT_EQ(code(Code::NotFound), 3);
  EXPECT_EQ(code(Code::Corruption), 3);
  EXPECT_EQ(code(Code::Unavailable), 4);
  EXPECT_EQ(code(Code::DeadlineExceeded), 4);
  EXPECT_EQ(code(Code::Refused), 5);
  EXPECT_EQ(code(Code::Cancelled), 130);
  EXPECT_EQ(error_json({Code::Refused, "port 80 is taken", "choose another", "--open"}),
            Json::parse(R"({"error": {"code": 5, "where": "--open",
                            "what": "port 80 is taken", "fix": "choose another"}})"));
  EXPECT_TRUE(error_json({.what = "x"})["error"]["where"].is_null());
}

TEST(SummaryTest, NeverCallsTheBatchesOfAScriptSamples) {
  store::RunSpec script = store::script_defaults();
  script.model.script = "train.py";
  const Json summary = summary_json(script, ended(), {});
  EXPECT_EQ(summary["batches"], 640);
  for (const auto& [name, value] : summary.items()) {
    EXPECT_TRUE(!name.starts_with("samples") || value.is_null()) << name;
  }
  EXPECT_EQ(summary["ledger"]["unit"], "batches");
  const std::vector<ReportRun> runs{{summary, {}}};
  EXPECT_THAT(report_text(runs), testing::Not(testing::HasSubstr("samples")));
}

TEST(SummaryTest, TheSpeedUpIsAFactOnlyForExactSteps) {
  store::RunSpec script = store::script_defaults();
  script.model.script = "train.py";
  core::RunStats stats = ended();
  stats.phase = core::Phase::Training;
  stats.training = true;
  stats.samples = {.applied = 20};
  stats.pushes.differences = {{"policy", "why"}};
  // The slower main script has validated for 4 s. Alone, the faster one needs 20 * 0.8 + 2 s.
  stats.workers = {{.timing = {.side_seconds = 4, .run_seconds = 15}, .cost = {.batch = 1.6}},
                   {.cost = {.batch = 0.8}}};
  EXPECT_EQ(speedup_text(summary_json(script, stats, {})),
            "at most 1.20x (estimated, vs. the fastest machine alone)");
  stats.workers[0].timing.side_seconds = 14;
  EXPECT_EQ(speedup_text(summary_json(script, stats, {})),
            "at most 1.50x (estimated, vs. the fastest machine alone)")
      << "speeds of 1 and 1/2 allow no more";

  stats.lockstep = {.mode = protocol::Mode::Synchronous,
                    .speedup = 1.5,
                    .global_batch = 8,
                    .samples = 8,
                    .backlog = 3};
  stats.workers = {{.share = 6, .applied = {.samples = 70}},
                   {.share = 2, .applied = {.samples = 30}},
                   {.state = core::WorkerStats::State::Idle}};
  stats.samples.applied += 50;
  const Json summary = summary_json(script, stats, {});
  EXPECT_EQ(summary["samples"], 70 * 8 - 3);
  EXPECT_EQ(summary["share"], Json::parse("[0.7, 0.3, 0.0]"));
  EXPECT_TRUE(summary["policy"].is_null());
}

TEST(SummaryTest, AllViewsShowTheStopwatchsTimeAndTheVerdictOfAPolicy) {
  store::RunSpec script = store::script_defaults();
  script.model.script = "train.py";
  core::RunStats stats = ended();
  stats.start = R"({"batch_size": 8})";
  stats.workers[0].timing.run_seconds = 16;
  const std::vector<ReportRun> runs{{.summary = summary_json(script, stats, {})}};
  const Json shown = page_data(runs)["runs"][0];
  EXPECT_EQ(shown["figures"]["seconds"], 16);
  EXPECT_THAT(closing_lines(script, stats, "m").front(), testing::HasSubstr("640 in 16.0s"));
  EXPECT_THAT(shown["table"], testing::Contains(Json::array({"time", "16.0s"})));
  EXPECT_THAT(shown["table"], testing::Contains(Json::array({"throughput", "320 samples/s"})));
  EXPECT_THAT(shown["table"], testing::Contains(Json::array({"same as one machine", "no"})));
}

TEST(SummaryTest, TwoSitesWithOneNameAreNotOneMachineWithAllData) {
  store::RunSpec script = store::script_defaults();
  script.model.script = "train.py";
  core::RunStats stats = ended();
  stats.workers.assign(2, {.machine = "vm", .cost = {.batch = 0.01}});
  stats.model.data_set.partitions.names = {"north", "south"};
  stats.partitions = {{.name = "north", .holders = {{0}}}, {.name = "south", .holders = {{1}}}};
  const auto speedup = [&](const char* second_host) {
    const Json workers = {{{"rank", 0U}, {"host", "vm"}}, {{"rank", 1U}, {"host", second_host}}};
    return number(summary_json(script, stats, {.status = {{"workers", workers}}}), "speedup");
  };
  EXPECT_NE(speedup("vm"), std::nullopt);
  EXPECT_EQ(speedup("vm (10.0.0.2)"), std::nullopt);
}

TEST(SummaryTest, ListsAlertsAndThenNoLongerCallsTheRunExact) {
  store::RunSpec script = store::script_defaults();
  script.model.script = "train.py";
  core::RunStats stats = ended();
  stats.samples.skipped = 0;
  stats.lockstep.emplace();
  stats.workers = {{.steps = 9, .applied = {.samples = 9}, .machine = "box"},
                   {.machine = "laptop"}};
  stats.alerts = {{core::AlertKind::Difference, {1}, "other data", 2s}};
  EXPECT_THAT(
      closing_lines(script, stats, "m"),
      testing::ElementsAre("steps:    640 in 10.0s, 1 of 2 workers",
                           "alerts:   `paceline status` lists 1", "lost:     worker 1: killed",
                           "verdict:  same as one machine, as far as checked "
                           "(no samples missing, no audit needed)",
                           "model:    m"));
  stats.workers[1].applied.samples = 1;

  const Json summary = summary_json(script, stats, {.saved = {.model = "m"}});
  EXPECT_EQ(summary["alerts"], Json::parse(R"([{"kind": "difference", "rank": 1,
      "machine": "laptop", "text": "other data", "at_seconds": 2.0}])"));
  const std::vector<ReportRun> runs{{summary, {}}};
  EXPECT_THAT(report_text(runs), testing::HasSubstr("warning: at 2.0 s: other data"));
  EXPECT_THAT(report_text(runs), testing::HasSubstr("not exact: worker 1 on laptop has trained"));
  EXPECT_THAT(report_text(runs), testing::HasSubstr("box · laptop"));
  EXPECT_THAT(report_text(runs), testing::Not(testing::HasSubstr("training loss")));
}

TEST(SummaryTest, SaysWhoWasLateAndWhyARunIsNotExact) {
  core::RunStats stats;
  stats.lockstep = {
      .stalls = {{.worker = {1}, .at = 2s, .step = 7, .substitutes = {{0}}, .cost = 1s}}};
  stats.workers = {{.late = {.stood_in = 3}},
                   {.late = {.stalls = 2, .away = 4s, .cost = 1200ms}},
                   {.late = {.stalls = 1, .away = 2s, .cost = 100ms}}};
  const auto training = [&] { return training_json(demo(), stats); };
  EXPECT_EQ(training()["stalls"], Json::parse(R"([{"rank": 1, "at_seconds": 2, "step": 7,
      "substitutes": [0], "late_seconds": null, "cost_seconds": 1}])"));
  EXPECT_THAT(remark_lines(training()),
              testing::ElementsAre("workers 1 and 2 late 3 times (6.0s), worker 0 "
                                   "took over, run delayed 1.3s"));
  stats.workers[1].machine = "gpubox";
  EXPECT_THAT(remark_lines(training()).at(0), testing::StartsWith("workers 1 on gpubox and 2 "));
  stats.workers.clear();
  stats.lockstep = {.differences = {{"loop_counter", "it\ncounts"}},
                    .unchecked = {{"loop", "why"}}};
  EXPECT_THAT(remark_lines(training()),
              testing::ElementsAre("not exact: it counts", "unchecked: why"));
}

TEST(SummaryTest, EndsWithLabelledLinesAndRepeatsNoAdvice) {
  core::RunStats stats;
  stats.lockstep = {.speedup = 1.5,
                    .differences = {{"batch_norm", "usual"}, {"loss", "it differs. Do this"}},
                    .unchecked = {{"loop", "it may count. Do that"}, {"slicing", "why"}}};
  stats.workers = {{.steps = 8, .applied = {.samples = 3}},
                   {.steps = 5, .applied = {.samples = 1}}};
  EXPECT_TRUE(training_json(demo(), stats)["verdict"].is_null());
  EXPECT_TRUE(training_json(demo(), stats)["exact"].is_null());
  EXPECT_THAT(closing_lines(demo(), stats, "m"),
              testing::ElementsAre("steps:    none completed", "model:    m"));
  stats.samples.applied = 8;
  EXPECT_EQ(training_json(demo(), stats)["exact"], false);
  EXPECT_EQ(training_json(demo(), stats)["unchecked"][1]["kind"], "slicing");
  EXPECT_THAT(
      closing_lines(demo(), stats, "m"),
      testing::ElementsAre("steps:    8 in 0.0s, 2 workers",
                           "speed-up: at most 1.50x (estimated, vs. the fastest machine alone)",
                           "shares:   75% 25%", "verdict:  different from one machine",
                           "reason:   it differs", "doubt:    it may count. Do that",
                           "doubt:    why", "model:    m"));
  stats.workers[0].applied.samples = 300;
  EXPECT_EQ(closing_lines(demo(), stats, "m", {{"status", {{"batches_per_step", 2}}}}).front(),
            "steps:    4 in 0.0s, 1 of 2 workers");
}

TEST(SummaryTest, TheVerdictSaysWhatTheRunHasChecked) {
  core::RunStats stats;
  stats.samples.applied = 8;
  core::LockstepStats& lockstep = stats.lockstep.emplace();
  const auto verdict = [&] { return closing_lines(demo(), stats, "").back(); };
  lockstep.audits.passed = 3;
  EXPECT_EQ(
      verdict(),
      "verdict:  same as one machine, as far as checked (no samples missing, 3 audits passed)");
  lockstep.audits.tolerance = 0.09;
  lockstep.differences = {{"rounding", "why"}, {"batch_norm", "why"}};
  EXPECT_EQ(verdict(),
            "verdict:  similar to one machine, as far as checked (no samples missing, 3 audits "
            "passed within 9%); differs in rounding and batch norm");
  lockstep.backlog = 1;
  EXPECT_THAT(verdict(), testing::Not(testing::HasSubstr("no samples missing")));
}

TEST(SummaryTest, SaysWhereTheTimeWentOnlyIfMuchIsLost) {
  core::RunStats stats;
  stats.samples.applied = 8;
  stats.lockstep = {.speedup = 1,
                    .times = {.run = 20, .alone = 20, .ideal = 10, .start = 5, .exchange = 3}};
  EXPECT_THAT(closing_lines(demo(), stats, "m"),
              testing::Contains("time:     ideal speed-up 2.00x; lost to start-up 5.0s, "
                                "communication 3.0s, idle time and serial work 2.0s"));
  stats.lockstep->times.run = 12;
  const Json time = training_json(demo(), stats)["time"];
  EXPECT_TRUE(time["text"].is_null());
  EXPECT_EQ(time["lost_seconds"]["start"], 2);
}

TEST(SummaryTest, NamesNoLostTimeThatRoundsToZero) {
  core::RunStats stats;
  stats.lockstep = {.speedup = 1,
                    .times = {.run = 2, .alone = 2, .ideal = 1, .start = 0.93, .exchange = 0.04}};
  EXPECT_EQ(training_json(demo(), stats)["time"]["text"],
            "ideal speed-up 2.00x; lost to start-up 0.9s");
  stats.lockstep->times = {.run = 0.08, .alone = 0.08, .ideal = 0.04};
  EXPECT_TRUE(training_json(demo(), stats)["time"]["text"].is_null());
}

TEST(SummaryTest, ARunWithoutTroubleEndsWithSixLinesAtMost) {
  core::RunStats stats;
  stats.samples.applied = 8;
  stats.workers = {{.applied = {.samples = 3}}, {.applied = {.samples = 1}}};
  stats.lockstep = {.speedup = 1, .times = {.run = 20, .alone = 20, .ideal = 10}};
  const auto labels = [&](std::size_t room) {
    std::string all;
    for (const std::string& line : closing_lines(demo(), stats, "m", {}, room))
      all += line.substr(0, line.find(' '));
    return all;
  };
  for (const char* kind : {"batch_norm", "local_steps", "whole_batches", "policy"}) {
    stats.lockstep->differences = {{kind, "why"}};
    EXPECT_EQ(labels(kClosingLines), "steps:speed-up:shares:time:verdict:model:") << kind;
    EXPECT_EQ(labels(kClosingLines - 1), "steps:speed-up:shares:verdict:model:") << kind;
  }
  EXPECT_THAT(closing_lines(demo(), stats, "m"),
              testing::Contains("verdict:  different from one machine; why"));
}

TEST(SummaryTest, NamesEachLostWorkerWithItsLastReason) {
  core::RunStats stats = ended();
  stats.failures.push_back({.node = worker_node(WorkerId{1}), .text = "AssertionError"});
  stats.failures.push_back({.node = worker_node(WorkerId{0}), .text = "killed"});
  std::vector<std::string> lines = closing_lines(demo(), stats, "m");
  std::erase_if(lines, [](const std::string& line) { return !line.starts_with("lost:"); });
  EXPECT_THAT(lines, testing::ElementsAre("lost:     worker 0: killed",
                                          "lost:     worker 1: AssertionError"));
}

TEST(SummaryTest, IsReadOrItsLackIsExplained) {
  std::string folder = testing::TempDir() + "summary-XXXXXX";
  const store::RunFolder run{mkdtemp(folder.data())};
  EXPECT_EQ(read_summary(run).error().code, Code::NotFound);
  for (const char* other : {R"({"run": "x", "pol)", "[1]", R"({"run": "x"})", ""}) {
    ASSERT_TRUE(store::write_file(run.summary(), other));
    EXPECT_EQ(read_summary(run).error().code, Code::Corruption) << other;
  }
  const Json summary = summary_json(demo(), {}, {.run = run.name()});
  ASSERT_TRUE(store::write_file(run.summary(), summary_text(summary)));
  EXPECT_EQ(read_summary(run).value(), summary);
  std::filesystem::remove_all(run.path);
}

}  // namespace summary_test
}  // namespace paceline::monitoring
