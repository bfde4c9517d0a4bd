#include "paceline/lockstep/worker/worker_link.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/verdict.h"

namespace paceline::lockstep {
namespace {

constexpr Duration kHeartbeat = std::chrono::milliseconds(500);
// Time in which a new coordinator takes over. A worker that leaves may have the only replica.
constexpr Duration kTakeover = std::chrono::seconds(8);
constexpr Duration kLeaveDeadline = std::chrono::seconds(60);

}  // namespace

void WorkerLink::connect(const std::string& coordinator) {
  out_.emit(core::Connect{kCoordinator, coordinator});
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kHeartbeat});
}

void WorkerLink::on_up(const protocol::Enroll& script, const std::optional<Replica>& backup) {
  is_up_ = true;
  unanswered_ = 0;
  enroll(script, backup);
}

void WorkerLink::enroll(const protocol::Enroll& script, const std::optional<Replica>& backup) {
  PACELINE_CHECK(!ending_, "a worker that has stopped stays out of the run");
  if (!script.phase.is_first()) ++unanswered_;
  out_.send(kCoordinator, script);
  for (const protocol::Finding& finding : findings_) out_.send(kCoordinator, finding);
  if (decisions_) out_.send(kCoordinator, protocol::Decisions{}, decisions_);
  if (backup) out_.send(kCoordinator, protocol::Backup{backup->position});
  if (leaving_) out_.send(kCoordinator, protocol::Goodbye{});
}

void WorkerLink::begin_phase(const protocol::Enroll& script, bool is_same_training) {
  std::erase_if(findings_, [&](const protocol::Finding& finding) {
    return !is_same_training || finding.effect == protocol::Finding::Effect::Sliced;
  });
  decisions_ = new_decisions_ = nullptr;
  if (is_up_ && !ending_) enroll(script, std::nullopt);
}

void WorkerLink::on_down(const std::string& why) {
  out_.log(core::Level::Warning, cat("lost the coordinator: ", why));
  std::erase_if(outputs_,
                [](const auto& output) { return std::holds_alternative<core::Send>(output); });
  if (std::exchange(is_up_, false)) waits_until_ = out_.now() + kTakeover;
}

void WorkerLink::tick() {
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kHeartbeat});
  if (is_up_) out_.send(kCoordinator, protocol::Ping{});
}

void WorkerLink::leave_if_overdue() {
  const bool is_cut_off = !is_up_ && !wants_save_ && out_.now() >= waits_until_;
  if (leaving_ && (out_.now() - leaves_since_ > kLeaveDeadline || is_cut_off)) leave({});
}

bool WorkerLink::admit(const protocol::Message& message) {
  if (unanswered_ == 0 || std::holds_alternative<protocol::Finish>(message)) return true;
  if (std::holds_alternative<protocol::Ready>(message)) --unanswered_;
  return false;
}

void WorkerLink::share_decisions(Payload decisions) {
  decisions_ = std::move(decisions);
  if (is_up_) out_.send(kCoordinator, protocol::Decisions{}, decisions_);
}

void WorkerLink::receive_evaluation(const Payload& payload) {
  constexpr std::size_t kMaxMessages = 1024;
  constexpr std::size_t kMaxEvaluationBytes = 64U << 20U;
  if (!payload) return;
  evaluations_.push_back(payload);
  evaluation_bytes_ += size_of(payload);
  while (evaluations_.size() > kMaxMessages || evaluation_bytes_ > kMaxEvaluationBytes)
    take_evaluation();
}

Payload WorkerLink::take_evaluation() {
  if (evaluations_.empty()) return nullptr;
  Payload oldest = std::move(evaluations_.front());
  evaluations_.pop_front();
  evaluation_bytes_ -= size_of(oldest);
  return oldest;
}

// A newer text replaces the older one, so that one kind cannot fill the list.
void WorkerLink::add_finding(protocol::Finding finding) {
  if (std::ranges::count(findings_, finding) > 0) return;
  std::erase_if(findings_, [&](const protocol::Finding& old) {
    return old.effect == finding.effect && old.kind == finding.kind && old.number == finding.number;
  });
  if (findings_.size() >= core::kMaxFindings) return;
  if (is_up_) out_.send(kCoordinator, finding);
  findings_.push_back(std::move(finding));
}

void WorkerLink::save(core::Save save) {
  wants_save_ = false;
  out_.emit(std::move(save));
  if (leaving_ && !leaving_->drains) leave({});
}

// A worker that drains trains on until the coordinator lets it go, so the run stays exact.
void WorkerLink::request_stop(const core::StopRequested& request) {
  if (!wants_save_ && !request.drains) return stop(request.exit_code, request.why);
  leaving_ = request;
  leaves_since_ = out_.now();
  if (request.drains && is_up_) out_.send(kCoordinator, protocol::Goodbye{});
}

// The driver ends the script. Until the run lets it go, the worker can still give its replica.
void WorkerLink::take(const protocol::Interrupt& interrupt) {
  if (!interrupt.restarts || leaving_) return;
  request_stop({.exit_code = ExitCode::Failed, .why = interrupt.why, .drains = true});
}

void WorkerLink::leave(const std::string& why) {
  leaving_ ? stop(leaving_->exit_code, leaving_->why) : stop(ExitCode::Ok, why);
}

void WorkerLink::stop(ExitCode exit_code, std::string why) {
  if (ending_) return;
  ending_ = {exit_code, std::move(why)};
  out_.emit(*ending_);
}

}  // namespace paceline::lockstep
