#include "paceline/monitoring/report/history/history.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <random>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/resource.h>
#include <unistd.h>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/observer/worker_watch.h"
#include "paceline/monitoring/report/prometheus.h"
#include "paceline/monitoring/report/tensorboard.h"
#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fuzz/monitoring/report/history_fuzz_target.h"

namespace paceline::monitoring {
namespace history_test {

using testing::ElementsAre;
using testing::HasSubstr;
using testing::Not;

constexpr double kBegan = 1.7e9;

Json worker(std::size_t rank, std::array<double, kWorkerStates> spent, bool is_present = true) {
  return {{"rank", rank},
          {"machine", "box"},
          {"present", is_present},
          {"seconds", worker_states_json(spent)}};
}

// One worker has computed all the time.
Frame frame_at(double seconds, double began = kBegan) {
  Frame frame{.began = began, .seconds = seconds};
  frame.status = {{"phase", "training"}, {"workers", Json::array({worker(0, {seconds})})}};
  return frame;
}

Json through_text(const Json& json) { return parse_json_or_null(json.dump(), kPeerJson); }

std::vector<std::string> kinds_of(const History& history) {
  const Json run = history.to_json();
  std::vector<std::string> kinds;
  for (const Json& event : run["events"]) kinds.push_back(event["kind"]);
  return kinds;
}

TEST(FrameTest, SurvivesItsJsonWithValuesThatAreNotFinite) {
  Frame frame = frame_at(2);
  frame.points = {{"loss", 1, 1.5, -HUGE_VAL, 8}, {"größe\xff\xed\xa0\x80", 2, 2, std::nan("")}};
  frame.spans = {{7, WorkerState::Waiting, 1, 2}};
  frame.barriers = {1.25};
  frame.left_out = {{7, 0.5, 2}};
  const Json json = through_text(to_json(frame));
  const auto read = frame_of(json);
  ASSERT_TRUE(read);
  EXPECT_EQ(read->points.at(0), frame.points[0]);
  EXPECT_EQ(read->points.at(1).name, "größe????");
  EXPECT_TRUE(std::isnan(read->points.at(1).value));
  EXPECT_EQ(to_json(*read), json);
  EXPECT_EQ(valid_text("größe", 3), "gr");

  for (const auto& [path, value] :
       std::vector<std::pair<std::string, Json>>{{"/seconds", 1e300},
                                                 {"/status", 1},
                                                 {"/spans/0/1", kWorkerStates},
                                                 {"/spans/0/0", -1},
                                                 {"/spans/0/3", 0},
                                                 {"/points/0/3", "x"},
                                                 {"/points/0", Json::array()},
                                                 {"/left_out/0/2", 0},
                                                 {"/barriers", nullptr}}) {
    Json damaged = json;
    damaged[Json::json_pointer(path)] = value;
    EXPECT_FALSE(frame_of(damaged)) << path;
  }
}

// `counts` says which points an entry stands for, so the test can compute each mean itself.
TEST(CurveTest, EachEntryIsTheWeightedMeanOfItsPoints) {
  std::mt19937 random(1);
  for (const std::size_t size : {512U, 513U, 5'000U, 100'000U}) {
    Curve curve;
    std::vector<std::pair<double, double>> points;
    for (std::size_t i = 0; i < size; ++i) {
      const auto [value, weight] = points.emplace_back(random() % 100, 1 + random() % 9);
      // A hundred points arrive at the same time.
      curve.add(std::floor(static_cast<double>(i) / 100), static_cast<double>(i), value, weight);
    }
    const Json json = curve.to_json();
    EXPECT_LE(json["values"].size(), 512U);
    EXPECT_GE(json["values"].size(), size == 512 ? 512U : 200U);
    EXPECT_EQ(json["steps"].back(), size - 1);
    std::size_t next = 0;
    for (std::size_t i = 0; i < json["values"].size(); ++i) {
      const std::size_t count = json["counts"][i];
      EXPECT_LE(count, size / 128);
      double sum = 0;
      double weight = 0;
      for (const std::size_t end = next + count; next < end; ++next) {
        sum += points.at(next).first * points.at(next).second;
        weight += points.at(next).second;
      }
      EXPECT_NEAR(json["values"][i].get<double>(), sum / weight, 1e-4);
    }
    EXPECT_EQ(next, size);
  }
}

TEST(CurveTest, ShowsSilencesRollBacksAndValuesThatAreNotFinite) {
  Curve curve;
  Curve rare;
  for (int i = 0; i < 2000; ++i) {
    curve.add(i, i, 1, 1);
    rare.add(600.0 * i, i, 1, 1);
  }
  curve.add(2100, 1000, 2, 1);
  curve.add(2101, 1001, std::nan(""), 1);
  const Json json = curve.to_json();
  const auto last = [&](const char* name) {
    return Json::array_t(json[name].end() - 4, json[name].end());
  };
  EXPECT_EQ(Json(last("values")), Json({1, nullptr, 2, nullptr}));
  EXPECT_EQ(last("steps")[2], 1000);
  EXPECT_THAT(rare.to_json()["values"].dump(), Not(HasSubstr("null")));
}

// The test notes what each worker does in each second, and counts.
TEST(HistoryTest, LanesAgreeWithEverySecondAndAPageCanFollowThem) {
  constexpr std::size_t kSeconds = 1500;
  constexpr std::array<std::size_t, 2> kJoins = {0, 600};
  std::mt19937 random(2);
  std::array<std::vector<std::size_t>, 2> did;
  std::array<std::array<double, kWorkerStates>, 2> spent = {};
  History history;
  std::map<std::pair<int, double>, Json> page;
  std::optional<double> since;
  for (std::size_t second = 0; second < kSeconds; ++second) {
    Frame frame = frame_at(static_cast<double>(second + 1));
    for (std::uint32_t rank = 0; rank < 2 && second >= kJoins[rank]; ++rank) {
      const std::size_t what = did[rank].emplace_back(random() % kWorkerStates);
      ++spent[rank][what];
      frame.status["workers"][rank] = worker(rank, spent[rank]);
      frame.spans.push_back(
          {rank, static_cast<WorkerState>(what), frame.seconds - 1, frame.seconds});
    }
    history.add(frame);
    if (second % 100 != 99) continue;
    const Json run = through_text(history.to_json(since));
    for (const Json& span : run["timeline"]["spans"]) {
      EXPECT_GT(span[3], since.value_or(0));
      page[{span[0], span[2]}] = span;
    }
    since = run["seconds"];
  }
  const Json timeline = history.to_json()["timeline"];
  Json followed;
  for (const auto& [key, span] : page) followed.push_back(span);
  EXPECT_EQ(followed, timeline["spans"]);

  Json spans;
  ASSERT_EQ(timeline["overview"]["bucket_seconds"], 8);
  for (std::size_t rank = 0; rank < 2; ++rank) {
    std::vector<std::array<double, kWorkerStates>> buckets(kSeconds / 8 + 1);
    for (std::size_t i = 0; i < did[rank].size(); ++i) {
      const std::size_t second = kJoins[rank] + i;
      buckets[second / 8][did[rank][i]] += second / 8 == kSeconds / 8 ? 25 : 12.5;
      if (i == 0 || did[rank][i] != did[rank][i - 1])
        spans.push_back({rank, did[rank][i], second, 0});
      spans.back()[3] = second + 1;
    }
    const Json& lane = timeline["overview"]["lanes"][rank];
    ASSERT_EQ(lane.size(), buckets.size());
    for (std::size_t i = 0; i < lane.size(); ++i) {
      ASSERT_EQ(lane[i].is_null(), i < kJoins[rank] / 8);
      for (std::size_t k = 0; k < lane[i].size(); ++k)
        EXPECT_NEAR(lane[i][k].get<double>(), buckets[i][k], 1);
    }
  }
  EXPECT_EQ(spans, timeline["spans"]);
}

TEST(HistoryTest, AWeekOfAHundredWorkersTakesAboutOneMegabyte) {
  History history;
  for (double now = 6048; now <= 604'800; now += 6048) {
    Frame frame = frame_at(now, 0);
    for (std::uint32_t rank = 0; rank < 100; ++rank) {
      frame.status["workers"][rank] = worker(rank, {now * 0.6, now * 0.15, now * 0.25});
      for (int i = 0; i < 3; ++i)
        frame.spans.push_back(
            {rank, static_cast<WorkerState>(i), now - 3.1234 + i, now - 2.1234 + i});
    }
    history.add(frame);
  }
  const Json run = history.to_json();
  EXPECT_LT(run.dump().size(), 1'100'000U);
  EXPECT_GE(run["timeline"]["spans"].size(), 15'000U);
  EXPECT_GT(run["timeline"]["spans"][0][3], run["timeline"]["spans_from"]);
  // Frames that are far apart fill the buckets between them.
  for (const Json& bucket : run["timeline"]["overview"]["lanes"][99])
    EXPECT_EQ(bucket, Json({60, 15, 25, 0, 0, 0}));
}

TEST(HistoryTest, TimeGoesOnUnderANewLeaderAndAfterAReload) {
  // The new leader's clock is right, or it is behind.
  for (const auto& [began, offset] : {std::pair(kBegan + 30, 30.0), {kBegan - 500, 20.0}}) {
    History history;
    for (const double now : {10, 20}) {
      Frame frame = frame_at(now);
      frame.points = {{"loss", 100, now, 3}};
      frame.spans = {{0, WorkerState::Waiting, now - 10, now}};
      history.add(frame);
    }
    Frame starting;
    starting.status = {{"phase", "starting"}, {"workers", Json::array({worker(0, {}, false)})}};
    for (const double now : {0, 2, 4}) {
      Frame frame = now == 0 ? starting : frame_at(now, began);
      if (now > 0) frame.points = {{"loss", 90, now, 4}};
      if (now > 0) frame.spans = {{0, WorkerState::Computing, now - 2, now}};
      auto reloaded = History::from_json(through_text(history.to_json()));
      ASSERT_TRUE(reloaded);
      history.add(frame);
      reloaded->add(frame);
      EXPECT_EQ(reloaded->to_json(), history.to_json());
    }
    const Json run = history.to_json();
    EXPECT_EQ(run["seconds"], offset + 4);
    EXPECT_EQ(run["curves"]["loss"]["seconds"], Json({10, 20, offset + 2, offset + 4}));
    EXPECT_EQ(run["timeline"]["spans"], Json({{0, 2, 0, 20}, {0, 0, offset, offset + 4}}));
    EXPECT_EQ(run["timeline"]["overview"]["lanes"][0][90].is_null(), offset == 30);
    EXPECT_THAT(kinds_of(history), ElementsAre("coordinator"));
  }
}

TEST(HistoryTest, AMonitorThatComesLateInventsNoPast) {
  History history;
  history.add(frame_at(100));
  history.add(frame_at(101));
  const Json lane = history.to_json()["timeline"]["overview"]["lanes"][0];
  EXPECT_EQ(std::count(lane.begin(), lane.end(), nullptr), 200);
  EXPECT_EQ(lane.size(), 202U);
  EXPECT_THAT(kinds_of(history), ElementsAre());
}

TEST(HistoryTest, FindsEventsAndKeepsTheRareOnes) {
  History history;
  Frame frame = frame_at(0);
  const auto change = [&](const char* path, const Json& value) {
    frame.status[Json::json_pointer(path)] = value;
    for (int twice = 0; twice < 2; ++twice) {
      ++frame.seconds;
      history.add(frame);
    }
  };
  change("/checkpoints", 0);
  change("/reason", "sharing is 1.5 times as fast");
  change("/reason", "sharing is 1.62 times as fast");
  change("/workers/1", worker(1, {}));
  change("/alerts/0", {{"kind", "silent"}, {"rank", 1}, {"at_seconds", 8}, {"active", true}});
  change("/alerts/0/active", false);
  change("/alerts/0/active", true);
  change("/workers/1/present", false);
  EXPECT_THAT(kinds_of(history), ElementsAre("choice", "joined", "alert", "alert", "left"));
  for (int i = 1; i <= 1100; ++i) change("/checkpoints", i);
  change("/phase", "done");
  change("/workers/0/present", false);
  const std::vector<std::string> kinds = kinds_of(history);
  EXPECT_EQ(std::ranges::count(kinds, "checkpoint"), 120);
  EXPECT_EQ(kinds.size(), 126U);
  EXPECT_EQ(kinds.back(), "ended");
  EXPECT_EQ(history.to_json()["events"][4]["text"], "worker 1 on box left");
}

void expect_sound(const History& history) {
  const Json run = through_text(history.to_json());
  ASSERT_TRUE(run.is_object());
  EXPECT_LE(run["curves"].size(), History::kMaxCurves);
  for (const Json& curve : run["curves"]) {
    EXPECT_TRUE(std::is_sorted(curve["seconds"].begin(), curve["seconds"].end()));
  }
  EXPECT_LE(run["timeline"]["overview"]["lanes"].size(), kMaxLanes);
  for (const Json& lane : run["timeline"]["overview"]["lanes"]) EXPECT_LE(lane.size(), 256U);
  for (const Json& span : run["timeline"]["spans"]) {
    EXPECT_TRUE(span[2] >= 0 && span[2] < span[3] && span[3] <= run["seconds"]) << span;
  }
  EXPECT_TRUE(History::from_json(run));
}

TEST(HistoryTest, SurvivesHostileFramesAndFiles) {
  const std::vector<double> odd = {0,    1,     3,      -1,       1e-300,      77.7,
                                   1e10, 1e300, -1e308, HUGE_VAL, std::nan("")};
  std::mt19937 random(3);
  const auto any = [&] { return odd[random() % odd.size()]; };
  History history;
  for (int i = 0; i < 1500; ++i) {
    if (i < 1000 && i % 20 == 0) {
      expect_sound(history);
      history = {};
    }
    Frame frame = frame_at(any(), any());
    frame.status["workers"][0] = worker(0, {any(), any(), 1, 1});
    frame.status["workers"][1] = {{"rank", any()}, {"machine", "\xff"}};
    frame.status["alerts"][0] = {{"at_seconds", any()}, {"rank", any()}, {"text", "\xc3"}};
    frame.points = {{cat("\xfe", i), UINT64_MAX, any(), any(), any()}};
    if (i > 1100) frame.points.resize(9, {"loss", random(), any(), any(), any()});
    frame.spans = {{UINT32_MAX, WorkerState::Away, 0, 1}, {1, WorkerState::Away, any(), any()}};
    frame.barriers = {any()};
    frame.left_out = {{1, any(), any()}};
    history.add(frame);
  }
  expect_sound(history);
  EXPECT_TRUE(history.to_json()["curves"].contains("loss"));

  // Each kind of damage hits each value of a small file.
  Frame frame = frame_at(0.5);
  frame.status["reason"] = "why";
  frame.points = {{"loss", 1, 0.5, 1}};
  frame.spans = {{0, WorkerState::Computing, 0, 0.5}};
  frame.barriers = {0.5};
  frame.left_out = {{0, 0, 0.5}};
  history = {};
  history.add(frame);
  const Json file = history.to_json();
  EXPECT_EQ(History::from_json(file)->to_json()["timeline"]["left_out"],
            Json::parse("[[0, 0, 0.5]]"));
  const Json leaves = file.flatten();
  for (const auto& [leaf, value] : leaves.items()) {
    for (const Json& damage :
         {Json(1e300), Json(-1), Json("\xff"), Json::array({Json::object()})}) {
      for (const auto& path :
           {Json::json_pointer(leaf), Json::json_pointer(leaf).parent_pointer()}) {
        Json damaged = file;
        damaged[path] = damage;
        auto read = History::from_json(damaged);
        if (!read) continue;
        read->add(frame_at(1));
        expect_sound(*read);
      }
    }
  }
}

TEST(PrometheusTest, LeavesOutWhatIsUnknownGoneOrStale) {
  Json status = frame_at(3).status;
  status["workers"][0]["machine"] = "a\"\n\\\xff";
  status["workers"][0]["memory_bytes"] = nullptr;
  status["workers"][1] = worker(1, {}, false);
  status["step"] = 1'000'000;
  const std::string fresh = prometheus_text(status, 0.5);
  EXPECT_THAT(fresh, HasSubstr("\npaceline_up 1\n"));
  EXPECT_THAT(fresh, HasSubstr(R"({worker="0",machine="a\"\n\\?",state="computing"} 3)"));
  EXPECT_THAT(fresh, Not(HasSubstr("memory")));
  EXPECT_THAT(fresh, Not(HasSubstr("worker=\"1\"")));
  for (const auto stale : {std::optional(60.0), std::optional<double>()}) {
    const std::string old = prometheus_text(status, stale);
    EXPECT_THAT(old, HasSubstr("\npaceline_up 0\n"));
    EXPECT_THAT(old, HasSubstr("\npaceline_steps_total 1000000\n"));
    EXPECT_THAT(old, Not(HasSubstr("paceline_worker")));
  }
}

// tests/full/test_monitoring.py lets TensorBoard itself read the records.
TEST(TensorBoardTest, KeepsWholeRecordsWithinItsBound) {
  namespace fs = std::filesystem;
  const fs::path folder = fs::path(testing::TempDir()) / cat("tensorboard-", getpid()) / "events";
  TensorBoardWriter writer(folder, 4000);
  const auto size_after = [&](double seconds) {
    Frame frame = frame_at(seconds);
    frame.points = {{"loss", 1, seconds, 1}};
    writer.add(frame);
    return fs::exists(folder) ? fs::directory_iterator(folder)->file_size() : 0;
  };
  EXPECT_EQ(size_after(0), 0U);  // The run's folder is missing.
  fs::create_directory(folder.parent_path());
  const std::uintmax_t first = size_after(0);

  // The disk has room for only a part of the next record.
  rlimit usual{};
  getrlimit(RLIMIT_FSIZE, &usual);
  const rlimit tight{first + 5, usual.rlim_max};
  setrlimit(RLIMIT_FSIZE, &tight);
  const std::uintmax_t cut = size_after(0);
  setrlimit(RLIMIT_FSIZE, &usual);
  EXPECT_EQ(cut, first);

  const std::uintmax_t record = size_after(0) - first;
  for (int i = 0; i < 200; ++i) size_after(0);
  const std::uintmax_t half = size_after(0);
  EXPECT_THAT(half, testing::AllOf(testing::Ge(2000U), testing::Le(2000 + 2 * record)));
  EXPECT_EQ(size_after(60), half + record);
  for (int minute = 2; minute < 200; ++minute) size_after(60 * minute);
  EXPECT_EQ(size_after(1e6), half + (4000 - half) / record * record);
  fs::remove_all(folder.parent_path());
}

TEST(HistoryFromAPeer, SurvivesTheFuzzersCorpus) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/history_fuzz", 200, fuzzing::fuzz_history);
}

}  // namespace history_test
}  // namespace paceline::monitoring
