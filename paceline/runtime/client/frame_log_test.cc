#include "paceline/runtime/client/frame_log.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/json.h"

namespace paceline::runtime {
namespace frame_log_test {

using ::testing::ElementsAre;

monitoring::Frame frame_at(double seconds, std::size_t spans = 0) {
  return {.began = 1e9,
          .seconds = seconds,
          .status = {{"seconds", seconds}},
          .points = {{"loss", 1, seconds, 2}},
          .spans = std::vector(spans, monitoring::Span{.begin = seconds, .end = seconds})};
}

FrameReader::News news_from(FrameLog& log, FrameReader& reader) {
  return reader.read(parse_json_or_null(log.answer(reader.question(), {}).dump(), kPeerJson));
}

std::vector<double> losses_in(const FrameReader::News& news) {
  std::vector<double> seconds;
  for (const monitoring::Frame& frame : news.frames) seconds.push_back(frame.points.at(0).seconds);
  return seconds;
}

TEST(FrameLog, AReaderGetsEachFrameAfterItsHistoryOnce) {
  FrameLog log(7);
  for (const double seconds : {1, 2, 3, 4}) log.add(frame_at(seconds));
  FrameReader reader(frame_at(2));
  const FrameReader::News first = news_from(log, reader);
  ASSERT_THAT(losses_in(first), ElementsAre(3, 4));
  EXPECT_EQ(first.frames[0].status["seconds"], 2) << "only the last status travels";
  EXPECT_EQ(first.frames[1].status["seconds"], 4);
  EXPECT_THAT(losses_in(news_from(log, reader)), ElementsAre());
  EXPECT_THAT(losses_in(reader.read({{"waits", true}})), ElementsAre());
  log.add(frame_at(5));
  EXPECT_THAT(losses_in(news_from(log, reader)), ElementsAre(5));
  FrameLog of_next_coordinator(8);
  of_next_coordinator.add(frame_at(6));
  EXPECT_THAT(losses_in(news_from(of_next_coordinator, reader)), ElementsAre(6));
}

TEST(FrameLog, AnAnswerIsBoundedAndManyReadersPauseLonger) {
  FrameLog log(7);
  for (int second = 1; second <= 200; ++second) log.add(frame_at(second, 1000));
  FrameReader one;
  const FrameReader::News news = news_from(log, one);
  ASSERT_EQ(news.frames.size(), 128U);
  EXPECT_EQ(news.frames.front().spans.size(), 0U);
  EXPECT_EQ(news.frames.back().spans.size(), 1000U);
  FrameReader two;
  EXPECT_GT(news_from(log, two).pause, news.pause);
  EXPECT_LT(log.answer(FrameReader().question(9000), {}).dump().size(), 4000U) << "a slow link";
}

TEST(FrameLog, AHostOfALargeRunReadsOneStatusWithItsOwnWorkers) {
  FrameLog log(7);
  for (const double seconds : {1, 2, 3}) {
    monitoring::Frame frame = frame_at(seconds);
    for (std::uint32_t rank = 0; rank < 128; ++rank) {
      frame.status["workers"].push_back({{"rank", rank}, {"state", rank == 0 ? "out" : "waiting"}});
      frame.spans.push_back({.worker = rank, .begin = seconds - 1, .end = seconds});
    }
    log.add(frame);
  }
  FrameReader reader;
  const monitoring::Json answer = log.answer(reader.question(0, Ranks{40, 2}), {});
  const std::vector<monitoring::Frame> frames = merge_frames(reader.read(answer).frames);
  ASSERT_EQ(frames.size(), 1U);
  EXPECT_EQ(frames[0].seconds, 3);
  EXPECT_EQ(frames[0].points.size(), 3U);
  EXPECT_EQ(frames[0].spans.size(), 6U);
  ASSERT_EQ(frames[0].status["workers"].size(), 2U);
  EXPECT_EQ(frames[0].status["workers"][0]["rank"], 40);
  EXPECT_EQ(frames[0].status["other_workers"], 125);
}

}  // namespace frame_log_test
}  // namespace paceline::runtime
