#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/coordinator/coordinator.h"

// Who says nothing, and for how long.
namespace paceline::core {
namespace {

constexpr Duration kPing = std::chrono::seconds(1);
constexpr Duration kRemind = std::chrono::seconds(10);
constexpr Duration kSilenceOfOne = 11 * kPing / 4;        // of workers that all others wait for
constexpr Duration kNameAgain = std::chrono::minutes(1);  // a worker that is often silent
constexpr Duration kLastPush = std::chrono::seconds(3);   // of a worker that has left

}  // namespace

void Coordinator::on(const TimerFired& fired) {
  if (fired.id == TimerId::Policy) {
    woken_at_.reset();
    return feed(sync::Waited{});
  }
  if (fired.id != TimerId::Tick) return;
  out_.emplace_back(SetTimer{TimerId::Tick, now_ + kTick});
  if (now_ - std::exchange(ticked_, now_) > kPing) {  // answers are yet to be read
    roster_.forgive_silence(now_);
    nobody_since_ = now_;
  }
  if (now_ - pinged_ >= kPing) ping();
  watch_the_servers();
  if (state_ != State::Done) watch_the_workers();
  if (state_ == State::Training) watch_the_superstep();
  if (state_ == State::Starting) watch_the_start();
  if (state_ == State::Rehearsing) choose_if_rehearsed();
  if (is_minority_ && checkpointed_.samples < stats_.samples) on(SaveNow{});
  save_if_collected();
  if (state_ == State::Measuring) finish_if_measured();
  if (state_ == State::Training && now_ - recorded_ >= options_.metrics_every) record_metrics();
}

// Is it time to say again what is waited for?
bool Coordinator::remind() {
  if (now_ - reminded_ < kRemind) return false;
  reminded_ = now_;
  return true;
}

void Coordinator::ping() {
  pinged_ = now_;
  ++ping_number_;
  const auto to = [&](NodeId node) {
    if (roster_.is_up(node)) send(node, protocol::Ping{ping_number_});
  };
  for (std::uint32_t s = 0; s < options_.servers; ++s) to(server_node(s));
  for (std::uint32_t w = 0; w < options_.workers; ++w) to(worker_node({w}));
  to(kEvaluator);
  if (!roster_.evaluator().in) return;
  for (const protocol::Evaluate& question : evaluations_.open()) send(kEvaluator, question);
}

void Coordinator::take(NodeId from, const protocol::Ping& ping) {
  send(from, protocol::Pong{ping.number});
}

// A server holds what nobody else has, so it is waited for as long as it may come back.
void Coordinator::watch_the_servers() {
  stats_.server_silence.resize(options_.servers);
  for (std::uint32_t s = 0; s < options_.servers; ++s) {
    const Roster::Server& server = roster_.servers()[s];
    if (server.life == 0) continue;
    const NodeId node = server_node(s);
    const Duration quiet = now_ - (server.up ? server.heard : std::min(server.heard, server.since));
    stats_.server_silence[s] = quiet;
    const bool is_lost = quiet > options_.server_grace;
    if (is_lost && state_ == State::Measuring) evaluator_gone_ = true;  // it cannot get the model
    if (is_lost && state_ != State::Measuring) {
      note_failure(failure_of(node, FailureCause::Silence, "said nothing"));
      return end(ExitCode::Failed,
                 cat(to_string(node), " at ", server.address, " has said nothing for ",
                     seconds_text(quiet), "; its part of the parameters is lost with it"));
    }
    if (quiet > options_.silence && remind()) {
      log(Level::Warning,
          cat("everybody waits for ", to_string(node), ", silent for ", seconds_text(quiet),
              " (up to ", seconds_text(options_.server_grace), ")"));
    }
    if (server.up) resend(s, log_.overdue(s, now_));
  }
}

// With local steps nobody waits for the others' pushes, but at the end of an epoch for the samples
// of a host that is cut off.
bool Coordinator::all_wait_for(const std::vector<WorkerId>& silent) const {
  if (options_.samples == 0 && drained_ > 0) return true;
  if (has_local_steps() || state_ != State::Training) return false;
  const auto is_far = [&](WorkerId worker) { return roster_.is_far(worker); };
  if (std::ranges::any_of(silent, is_far)) return false;  // its network may just be busy
  bool somebody_waits = false;
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    const Place place = workers_[w].place;
    somebody_waits = somebody_waits || place == Place::Held;
    if (place == Place::Released && std::ranges::find(silent, WorkerId{w}) == silent.end()) {
      return false;
    }
  }
  return somebody_waits;
}

// The worker stays in the run for now, because its network may only be busy.
void Coordinator::name_silent(WorkerId worker) {
  std::optional<Time>& named = workers_[worker.value].named_silent;
  if (options_.silence <= kSilenceOfOne || (named && now_ - *named < kNameAgain)) return;
  named = now_;
  log(Level::Warning,
      cat("worker ", worker, " has been silent for ", seconds_text(kSilenceOfOne), "; after ",
          seconds_text(options_.silence), " the others take its", unit()));
}

void Coordinator::watch_the_workers() {
  std::vector<WorkerId> silent = roster_.silent(now_, std::min(options_.silence, kSilenceOfOne));
  const bool are_urgent = !silent.empty() && all_wait_for(silent);
  if (!silent.empty() && !are_urgent) {
    for (const WorkerId worker : silent) name_silent(worker);
    silent = roster_.silent(now_, options_.silence);
  }
  const Duration limit = are_urgent ? kSilenceOfOne : options_.silence;
  for (const WorkerId worker : silent) {
    leave(worker, failure_of(worker_node(worker), FailureCause::Silence,
                             cat("said nothing for ", seconds_text(limit))));
    out_.emplace_back(Disconnect{worker_node(worker)});
  }
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    const std::optional<Time> since = workers_[w].leaves_since;
    if (since && now_ - *since > kLastPush) leave(WorkerId{w}, std::nullopt, true);
  }
  const Roster::Evaluator& evaluator = roster_.evaluator();
  if (evaluator.in && now_ - evaluator.heard > 4 * options_.silence) {
    out_.emplace_back(Disconnect{kEvaluator});
    evaluator_left(failure_of(kEvaluator, FailureCause::Silence, "said nothing"), true);
  }
  if (state_ != State::Training) return;
  for (std::uint32_t w = 0; away_ > 0 && w < workers_.size(); ++w) {
    const bool is_away = workers_[w].place == Place::Away;
    if (is_away && now_ - workers_[w].since > options_.place_grace) give_up(WorkerId{w});
  }
  if (roster_.count() == 0 && now_ - nobody_since_ > options_.worker_grace) {
    begin_end(exit_code_of_failures(),
              cat("no worker is left since ", seconds_text(now_ - nobody_since_)));
  }
}

// Under a code: all who are in have pushed, and it cannot be decoded.
void Coordinator::watch_the_superstep() {
  const auto owes = [](const WorkerState& worker) {
    return worker.place == Place::Released || worker.place == Place::Cancelled;
  };
  if (!code_ || std::ranges::any_of(workers_, owes)) stuck_since_ = now_;
  if (now_ - stuck_since_ <= options_.worker_grace) return;
  std::vector<std::string> gone;
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    if (workers_[w].place == Place::Out) gone.push_back(cat(w));
  }
  begin_end(exit_code_of_failures(),
            cat("no superstep can be decoded without worker", gone.size() == 1 ? " " : "s ",
                join(gone), ", gone for ", seconds_text(options_.worker_grace), ": ", code_->spec(),
                " of ", options_.workers, " promises it with ", code_->stragglers(), " missing"));
}

}  // namespace paceline::core
