#include "paceline/monitoring/server/poller.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include "paceline/base/wait.h"
#include "paceline/monitoring/report/outdated.h"
#include "paceline/monitoring/server/background.h"
#include "paceline/runtime/client/control.h"

namespace paceline::monitoring {
namespace {

constexpr Duration kPollTimeout = std::chrono::seconds(8);
constexpr Duration kHistoryTimeout = std::chrono::seconds(30);
constexpr Duration kLastPollTimeout = std::chrono::milliseconds(500);
constexpr Duration kStatusTimeout = std::chrono::seconds(1);
constexpr Duration kPollInterval = std::chrono::seconds(1);
constexpr std::size_t kMaxAddresses = 8;

}  // namespace

Poller::Poller(Monitor& monitor, net::JoinToken run)
    : monitor_(monitor),
      token_(std::move(run.token)),
      addresses_{std::move(run.address)},
      thread_(in_background([this](const std::stop_token& stop) { keep_polling(stop); })) {}

void Poller::keep_polling(const std::stop_token& stop) {
  if (monitor_.newest().began == 0) {  // Without the history, the curves begin later.
    const auto saved =
        runtime::ask_for_history({addresses_.front(), token_}, kHistoryTimeout, stop);
    if (saved) monitor_.restore(*saved);
  }
  learn_hosts(monitor_.newest().status);  // The first host may be gone before it sends a frame.
  reader_ = runtime::FrameReader(monitor_.newest());
  Result<Duration> pause = Duration{};
  while (pause_for(pause.value_or(kPollInterval), stop)) pause = fetch_frames(kPollTimeout, stop);
  if (pause) (void)fetch_frames(kLastPollTimeout, {});  // It may bring the run's last frame.
}

Result<Json> Poller::ask_any_host(Duration timeout, const std::stop_token& stop) {
  bool was_refused = false;
  for (std::size_t tried = 1;; ++tried) {
    asked_at_ = std::chrono::steady_clock::now();
    auto answer =
        runtime::ask_for_frames({addresses_.front(), token_}, reader_.question(), timeout, stop);
    was_refused |= !answer && answer.error().code != Code::Unavailable;
    if (!answer) std::rotate(addresses_.begin(), addresses_.begin() + 1, addresses_.end());
    if (!answer && tried < addresses_.size() && !stop.stop_requested()) continue;
    is_refused_ = !answer && was_refused;
    return answer;
  }
}

void Poller::learn_hosts(const Json& status) {
  if (list(status, "hosts").empty()) return;
  addresses_.resize(1);
  for (const Json& host : list(status, "hosts")) {
    const std::string address = text(host, "address");
    if (address.empty() || address == addresses_.front()) continue;
    if (text(host, "presence") == "active" && addresses_.size() < kMaxAddresses)
      addresses_.push_back(address);
  }
}

// A host that still answers knows why no frames come.
void Poller::explain_silence(const std::stop_token& stop) {
  const double age = to_seconds(std::chrono::steady_clock::now() - framed_at_);
  if (age < kMaxStatusSeconds + to_seconds(frame_pause_)) return;
  Frame frame = monitor_.newest();
  const std::string phase = text(frame.status, "phase");
  if (phase.empty() || phase == "starting" || phase == "done") return;
  if (!field(frame.status, "exit").is_null()) return;
  for (const std::string& address : addresses_) {
    const auto status =
        runtime::ask_host(address, {token_}, runtime::AskStatus{}, kStatusTimeout, stop);
    if (!status || !is_outdated(*status)) continue;
    frame.status = *status;
    return monitor_.add(frame);
  }
  mark_as_outdated(frame.status, silence_since(frame.seconds, age));
  monitor_.add(frame);
}

Result<Duration> Poller::fetch_frames(Duration timeout, const std::stop_token& stop) {
  const auto answer = ask_any_host(timeout, stop);
  const runtime::FrameReader::News news =
      answer ? reader_.read(*answer) : runtime::FrameReader::News{};
  if (news.frames.empty() && timeout == kPollTimeout) explain_silence(stop);
  if (!answer) return fail(answer.error());
  // Watching occupies a slow link for a fifth of the time at most.
  const Duration took = std::chrono::steady_clock::now() - asked_at_;
  const Duration pause = std::max({kPollInterval, news.pause, 4 * took});
  if (news.frames.empty()) return pause;
  for (const Frame& frame : news.frames) monitor_.add(frame);
  framed_at_ = std::chrono::steady_clock::now();
  frame_pause_ = pause;
  monitor_.expect_silence(pause - kPollInterval);
  learn_hosts(news.frames.back().status);
  return pause;
}

}  // namespace paceline::monitoring
