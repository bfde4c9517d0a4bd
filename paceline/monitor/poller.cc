#include "paceline/monitor/poller.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include "paceline/base/json.h"
#include "paceline/monitor/background.h"

namespace paceline::monitor {
namespace {

constexpr Duration kPollTimeout = std::chrono::seconds(8);
constexpr Duration kHistoryTimeout = std::chrono::seconds(30);
constexpr Duration kLastPollTimeout = std::chrono::milliseconds(500);
constexpr Duration kPollInterval = std::chrono::seconds(1);

}  // namespace

Poller::Poller(Monitor& monitor, net::JoinToken run,
               std::function<void(const report::Frame&)> on_frame)
    : monitor_(monitor),
      run_(std::move(run)),
      on_frame_(std::move(on_frame)),
      thread_(in_background([this](const std::stop_token& stop) { keep_polling(stop); })) {}

void Poller::keep_polling(const std::stop_token& stop) {
  if (monitor_.newest().began == 0) {  // Without the history, the curves begin later.
    if (const auto saved = ask({{"history", true}}, kHistoryTimeout, stop))
      monitor_.restore(*saved);
  }
  reader_ = runtime::FrameReader(monitor_.newest());
  Result<Duration> pause = Duration{};
  while (pause_for(pause.value_or(kPollInterval), stop)) pause = fetch_frames(kPollTimeout, stop);
  if (pause) (void)fetch_frames(kLastPollTimeout, {});  // It may bring the run's last frame.
}

Result<report::Json> Poller::ask(const report::Json& question, Duration timeout,
                                 const std::stop_token& stop) {
  const auto answer = net::request(run_, question.dump(), timeout, stop);
  is_refused_ = !answer && answer.error().code != Code::Unavailable;
  if (!answer) return fail(answer.error());
  return parse_json(*answer, kPeerJson);
}

Result<Duration> Poller::fetch_frames(Duration timeout, const std::stop_token& stop) {
  const auto asked = std::chrono::steady_clock::now();
  const auto answer = ask({{"frames", reader_.question()}}, timeout, stop);
  if (!answer) return fail(answer.error());
  const runtime::FrameReader::News news = reader_.read(*answer);
  // Watching occupies a slow link for a fifth of the time at most.
  const Duration took = std::chrono::steady_clock::now() - asked;
  const Duration pause = std::max({kPollInterval, news.pause, 4 * took});
  if (news.frames.empty()) return pause;
  for (const report::Frame& frame : news.frames) monitor_.add(frame);
  monitor_.expect_silence(pause - kPollInterval);
  if (on_frame_) on_frame_(news.frames.back());
  return pause;
}

}  // namespace paceline::monitor
