#include "paceline/report/trace.h"

#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"

namespace paceline::report {
namespace {

using nlohmann::json;

std::uint32_t track_of(NodeId node) {
  return static_cast<std::uint32_t>(node.role) * 100'000U + node.index;
}

double microseconds(Time time) { return static_cast<double>(time.count()) * 1e-3; }

json thread_name(std::uint32_t track, const std::string& name) {
  return {
      {"ph", "M"}, {"pid", 1}, {"tid", track}, {"name", "thread_name"}, {"args", {{"name", name}}}};
}

std::string text_of(const json& event) {
  return event.dump(-1, ' ', false, json::error_handler_t::replace);
}

}  // namespace

void Trace::write(const json& event) { file_.append(text_of(event) + ","); }

void Trace::finish() { file_.finish(text_of(thread_name(0, "barriers and losses")) + "]"); }

void Trace::span(NodeId node, const std::string& name, Time begin, Time end,
                 const json& arguments) {
  write({{"ph", "X"},
         {"pid", 1},
         {"tid", track_of(node)},
         {"name", name},
         {"ts", microseconds(begin)},
         {"dur", microseconds(end - begin)},
         {"args", arguments}});
}

void Trace::mark(const std::string& name, Time at) {
  write(
      {{"ph", "i"}, {"s", "p"}, {"pid", 1}, {"tid", 0}, {"name", name}, {"ts", microseconds(at)}});
}

void Trace::on_input(Time now, const core::Input& input) {
  if (const auto* died = std::get_if<core::ProcessDied>(&input)) {
    tracks_.erase(died->node);
    return mark(cat(to_string(died->node), " died: ", died->cause), now);
  }
  const auto* received = std::get_if<core::Received>(&input);
  if (received == nullptr) return;
  const NodeId from = received->from;
  if (const auto* progress = std::get_if<protocol::Progress>(&received->message)) {
    const auto found = tracks_.find(from);
    if (found == tracks_.end() || !found->second.step) return;
    Track& track = found->second;
    if (track.is_local) {
      const Duration took{static_cast<std::int64_t>(progress->compute_nanoseconds)};
      return span(from, cat("local step ", progress->local_steps), std::max(now - took, Time{}),
                  now, {{"loss", progress->loss}});
    }
    if (track.step->incarnation != progress->incarnation || track.step->step != progress->step) {
      return;
    }
    span(from, cat("step ", progress->step), track.since, now,
         {{"loss", progress->loss},
          {"compute_ms", static_cast<double>(progress->compute_nanoseconds) * 1e-6}});
    track = {now, std::nullopt};
  }
  if (const auto* report = std::get_if<protocol::Report>(&received->message)) {
    end_round(from, *report, now);
  }
  if (const auto* evaluated = std::get_if<protocol::Evaluated>(&received->message)) {
    const auto asked = evaluations_.extract(evaluated->number);
    if (asked.empty()) return;
    span(from, cat("version ", asked.mapped().second), asked.mapped().first, now,
         {{"accuracy", evaluated->accuracy}});
  }
}

// With split batches, a span lasts from one report of a worker to its next.
void Trace::end_round(NodeId worker, const protocol::Report& report, Time now) {
  const auto [found, is_new] = tracks_.try_emplace(worker);
  if (is_new) write(thread_name(track_of(worker), to_string(worker)));
  const Time since = std::exchange(found->second.since, now);
  if (std::exchange(found->second.round, report.finished) == report.finished || is_new) return;
  span(worker, cat("until step ", report.position.step), since, now,
       {{"share", report.units},
        {"compute_ms", static_cast<double>(report.step_nanoseconds) * 1e-6},
        {"exchange_ms", static_cast<double>(report.exchange_nanoseconds) * 1e-6}});
}

void Trace::begin_step(const protocol::Recipient& worker, Time now) {
  const auto [found, is_new] = tracks_.try_emplace(worker.node);
  Track& track = found->second;
  if (is_new) {
    write(thread_name(track_of(worker.node), to_string(worker.node)));
  } else if (!track.is_local) {
    // A push may be complete before its Progress comes, by another link: then there was no wait.
    span(worker.node, track.step ? cat("step ", track.step->step) : "wait", track.since, now, {});
  }
  track.since = now;
  track.step = worker;
}

void Trace::on_output(Time now, const core::Output& output) {
  const auto* sent = std::get_if<core::Send>(&output);
  if (sent == nullptr) return;
  if (const auto* evaluate = std::get_if<protocol::Evaluate>(&sent->message)) {
    evaluations_.try_emplace(evaluate->number, now, evaluate->version);
  }
  if (const auto* lease = std::get_if<protocol::Lease>(&sent->message)) {
    const auto track = tracks_.find(sent->to);
    if (track != tracks_.end() && lease->round.length != 1) track->second.is_local = true;
  }
  const auto* decide = std::get_if<protocol::Decide>(&sent->message);
  // Each server gets a copy of a decision.
  if (decide == nullptr || decide->number <= decided_) return;
  decided_ = decide->number;
  for (const protocol::Update& update : decide->updates) {
    if (update.pushes.size() > 1) mark(cat("barrier: ", update.pushes.size(), " pushes"), now);
  }
  for (const protocol::Recipient& recipient : decide->recipients) {
    if (recipient.node.role == Role::Worker) begin_step(recipient, now);
  }
}

}  // namespace paceline::report
