#include "paceline/monitoring/report/observer/lanes.h"

#include <algorithm>
#include <utility>

namespace paceline::monitoring {

Lane* Lanes::find(NodeId node) {
  return node.role == Role::Worker && node.index < lanes_.size() ? lanes_[node.index].get()
                                                                 : nullptr;
}

Lane& Lanes::lane_of(std::uint32_t worker, bool is_lockstep, Time now) {
  if (!known_) known_ = now;
  if (worker >= lanes_.size()) lanes_.resize(std::size_t{worker} + 1);
  std::unique_ptr<Lane>& lane = lanes_[worker];
  if (!lane) lane = (is_lockstep ? make_lockstep_lane : make_policy_lane)(timeline_, worker);
  lane->set_present(now, true);
  return *lane;
}

void Lanes::on_input(Time now, const core::Input& input) {
  if (const auto* received = std::get_if<core::Received>(&input)) {
    const auto* held = std::get_if<protocol::Held>(&received->message);
    Lane* const lane = find(held != nullptr ? worker_node(held->push.worker) : received->from);
    if (lane != nullptr) lane->on_received(now, received->message, servers_);
  } else if (const auto* died = std::get_if<core::ProcessDied>(&input)) {
    if (Lane* const lane = find(died->node)) lane->set_present(now, false);
  }
}

void Lanes::on_output(Time now, const core::Output& output) {
  const auto* sent = std::get_if<core::Send>(&output);
  if (sent == nullptr) return;
  const protocol::Message& message = sent->message;
  if (const auto* decide = std::get_if<protocol::Decide>(&message)) {
    servers_ = std::max(servers_, sent->to.index + 1);
    return on_decide(now, *decide);
  }
  if (const auto* commit = std::get_if<protocol::Commit>(&message)) on_commit(now, *commit);
  if (std::holds_alternative<protocol::Assign>(message)) lane_of(sent->to.index, true, now);
  Lane* const lane = find(sent->to);
  if (lane == nullptr) return;
  if (std::holds_alternative<protocol::Expelled>(message)) return lane->set_present(now, false);
  lane->on_sent(now, message);
}

// Each server gets a copy of a decision.
void Lanes::on_decide(Time now, const protocol::Decide& decide) {
  if (decide.number <= decided_) return;
  decided_ = decide.number;
  if (decide.is_barrier) timeline_.add_barrier(to_seconds(now));
  for (const protocol::Recipient& each : decide.recipients) {
    if (each.node.role == Role::Worker)
      lane_of(each.node.index, false, now).on_release(now, each.step);
  }
}

void Lanes::on_commit(Time now, const protocol::Commit& commit) {
  if (std::exchange(committed_, commit.exchange) != commit.exchange) commits_ = 0;
  if (++commits_ == 2) timeline_.add_barrier(to_seconds(now));
}

void Lanes::drain_into(Frame& frame, const core::RunStats& stats) {
  if (has_ended_ || (!stats.training && !known_)) return;
  has_ended_ = stats.phase >= core::Phase::Finishing;
  const Time now = stats.started + from_seconds(frame.seconds);
  for (std::uint32_t w = 0; w < stats.workers.size(); ++w) {
    const bool is_present = stats.workers[w].state != core::WorkerStats::State::Out;
    if (is_present && find(worker_node({w})) == nullptr) {
      lane_of(w, stats.lockstep.has_value(), known_.value_or(now));
    }
    if (Lane* const lane = find(worker_node({w}))) {
      lane->set_present(now, is_present);
      lane->guess(now);
    }
  }
  known_ = now;
  Frame drained{.seconds = to_seconds(now)};
  timeline_.drain_into(drained);
  const auto in_frame = [&](double at) {
    return std::clamp(to_seconds(from_seconds(at) - stats.started), 0.0,
                      std::max(frame.seconds, 0.0));
  };
  for (Span span : drained.spans) {
    const bool separates_steps = span.begin == span.end;
    span.begin = in_frame(span.begin);
    span.end = in_frame(span.end);
    if (span.end > span.begin || separates_steps) frame.spans.push_back(span);
  }
  for (const double at : drained.barriers) frame.barriers.push_back(in_frame(at));
  for (const LeftOut& work : drained.left_out)
    frame.left_out.push_back({work.worker, in_frame(work.begin), in_frame(work.end)});
}

}  // namespace paceline::monitoring
