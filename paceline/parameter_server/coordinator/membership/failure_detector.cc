#include "paceline/parameter_server/coordinator/membership/failure_detector.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kPingEvery = std::chrono::seconds(1);
constexpr Duration kShortSilence = 11 * kPingEvery / 4;   // Two pings are unanswered.
constexpr Duration kWarnEvery = std::chrono::minutes(1);  // of one worker that is often silent

}  // namespace

void FailureDetector::start() {
  reminder_ = core::Reminder(out_.now());
  roster_.start_timeouts(out_.now());
}

bool FailureDetector::tick() {
  const Time now = out_.now();
  if (now - pinged_ < kPingEvery) return false;
  pinged_ = now;
  ++ping_;
  const auto ping = [&](NodeId node) {
    if (roster_.is_up(node)) out_.send(node, protocol::Ping{ping_});
  };
  for (std::uint32_t s = 0; s < options_.servers; ++s) ping(server_node(s));
  for (std::uint32_t w = 0; w < roster_.slots(); ++w) ping(worker_node({w}));
  ping(kEvaluator);
  return true;
}

// A server holds what nobody else has, so the run waits for it as long as it may come back.
std::optional<std::uint32_t> FailureDetector::lost_server(std::vector<Duration>& silence) {
  std::optional<std::uint32_t> lost;
  silence.resize(options_.servers);
  for (std::uint32_t s = 0; s < options_.servers; ++s) {
    const Roster::Server& server = roster_.servers()[s];
    if (server.process_id == 0) continue;
    silence[s] = out_.now() - (server.up ? server.heard : std::min(server.heard, server.since));
    // On a slow link its answer may wait behind its part of a checkpoint.
    const Duration counted = silence[s] - (server.up ? roster_.transfer_time() : Duration{});
    if (counted > options_.timeouts.server) {
      lost = lost.value_or(s);
    } else if (counted > options_.timeouts.silence && reminder_.is_due(out_.now())) {
      out_.log(core::Level::Warning, cat("everybody waits for ", to_string(server_node(s)),
                                         ", silent for ", seconds_text(silence[s]), " (up to ",
                                         seconds_text(options_.timeouts.server), ")"));
    }
  }
  return lost;
}

FailureDetector::SilentWorkers FailureDetector::silent_workers(
    const std::function<bool(std::span<const WorkerId>)>& blocks_others) {
  std::vector<WorkerId> suspects =
      roster_.silent(out_.now(), std::min(options_.timeouts.silence, kShortSilence));
  if (suspects.empty() || blocks_others(suspects)) return {std::move(suspects), kShortSilence};
  for (const WorkerId worker : suspects) warn_of(worker);
  return {roster_.silent(out_.now(), options_.timeouts.silence), options_.timeouts.silence};
}

// The worker stays in the run for now, because its network may only be busy.
void FailureDetector::warn_of(WorkerId worker) {
  if (options_.timeouts.silence <= kShortSilence) return;
  const auto [warned, is_first] = warned_.try_emplace(worker, out_.now());
  if (!is_first && out_.now() - warned->second < kWarnEvery) return;
  warned->second = out_.now();
  out_.log(core::Level::Warning,
           cat("worker ", worker, " has been silent for ", seconds_text(kShortSilence), "; after ",
               seconds_text(options_.timeouts.silence), " it counts as lost"),
           core::topic_of(core::Topic::Kind::Silent, worker_node(worker)));
}

bool FailureDetector::is_evaluator_silent() {
  const Roster::Evaluator& evaluator = roster_.evaluator();
  return evaluator.in && out_.now() - evaluator.heard > 4 * options_.timeouts.silence;
}

}  // namespace paceline::parameter_server
