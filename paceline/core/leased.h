#pragma once

#include <algorithm>
#include <cstddef>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/core/clock.h"
#include "paceline/core/io.h"

// A leader that is cut off does not learn that the other hosts have elected a new one. Its
// coordinator would go on, and the run would have two histories. So a coordinator acts only during
// a lease, in which no other host can lead. Leased wraps the coordinator of either engine, and
// holds its inputs back while it has no lease. The coordinators therefore know nothing of
// elections.
namespace paceline::core {

// Keeps the inputs of a frozen coordinator. It drops what peers send again anyway.
//
// Invariant: the inputs keep their order, except that timers come last. So the coordinator has read
// all messages before it looks for silent peers.
class Backlog {
 public:
  static constexpr std::size_t kMaxInputs = 1U << 16U;
  static constexpr std::size_t kMaxPayloadBytes = std::size_t{2} << 30U;

  bool add(const Input& input);  // Returns false if the backlog is full.
  std::vector<Input> take();

 private:
  bool is_needless(const Received& received);

  std::vector<Input> inputs_;
  std::vector<Input> timers_;
  std::size_t payload_bytes_ = 0;
  // Position in `inputs_` of the last message, by link and type of message.
  std::map<NodeId, std::map<std::size_t, std::size_t>> last_;
};

// Lets a coordinator act only under a lease (ADR 18). Past the lease another host may lead, so the
// coordinator is frozen until LeaseRenewed. It then gets the inputs that have waited. `now` and
// the lease are real times. The coordinator gets the time of a Clock, which leaves out that wait.
//
// Invariant: the coordinator makes no step at or after the end of its lease. The only output past
// the lease is a Stop, when too much has waited. The agent then starts a new coordinator.
template <typename Inner>
class Leased {
 public:
  // The remaining arguments are those of the coordinator.
  template <typename... Arguments>
  explicit Leased(Time until, Arguments&&... arguments)
      : inner_(std::forward<Arguments>(arguments)...), until_(until) {}

  Outputs step(Time now, const Input& input) {
    if (has_given_up_) return {};
    const auto* renewed = std::get_if<LeaseRenewed>(&input);
    if (renewed != nullptr) return renew(now, *renewed);
    if (!is_frozen(now)) return clock_.step(inner_, now, input);
    if (backlog_.add(input)) return {};
    has_given_up_ = true;
    return {Stop{.exit_code = ExitCode::Failed,
                 .why = "too many messages have waited while this host had no majority",
                 .successor = Successor::Coordinator}};
  }

  // The end of a lease includes all time for which the machine was suspended, and `now` omits it.
  void set_time_slept(Duration total) { slept_ = std::max(slept_.value_or(total), total); }
  bool is_frozen(Time now) const { return now + slept_.value_or(Duration{}) >= until_; }
  const Clock& clock() const { return clock_; }
  Inner& inner() { return inner_; }
  const Inner& inner() const { return inner_; }

 private:
  Outputs renew(Time now, const LeaseRenewed& renewed) {
    const bool was_frozen = is_frozen(now);
    until_ = renewed.until;
    if (!was_frozen || is_frozen(now)) return {};
    Outputs outputs;
    for (const Input& input : backlog_.take()) {
      if (const auto* up = std::get_if<PeerUp>(&input)) drop_sends(outputs, up->node);
      for (Output& output : clock_.step(inner_, now, input)) outputs.push_back(std::move(output));
    }
    return outputs;
  }

  // Drops the messages to a peer whose link broke while the coordinator was frozen. They were meant
  // for the old link, but the driver would send them on the new one. Decisions stay: they are
  // numbered, so they are valid on any link, and they must precede the sample leases that follow
  // from them.
  static void drop_sends(Outputs& outputs, NodeId to) {
    std::erase_if(outputs, [&](const Output& output) {
      const auto* send = std::get_if<Send>(&output);
      return send != nullptr && send->to == to &&
             !std::holds_alternative<protocol::Decide>(send->message);
    });
  }

  Inner inner_;
  Clock clock_;
  Time until_;
  std::optional<Duration> slept_;  // It never falls, so only a renewal ends a freeze.
  Backlog backlog_;
  bool has_given_up_ = false;
};

}  // namespace paceline::core
