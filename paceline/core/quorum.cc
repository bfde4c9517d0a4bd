#include "paceline/core/quorum.h"

#include <chrono>
#include <string>

#include "paceline/base/text.h"

namespace paceline::core {
namespace {

constexpr Duration kRepeatQuorumNotice = std::chrono::minutes(1);

}  // namespace

void Quorum::extend(Duration time) {
  if (empty_since_) *empty_since_ += time;
  if (since_) *since_ += time;
}

std::optional<Stop> Quorum::await_workers(Outbox& out) {
  const std::string limit = cat(fixed(to_seconds(options_.timeout), 0), " s");
  // The invitation, or the set-up of the hosts, has just told the user what the run waits for.
  if (!empty_since_) empty_since_ = told_at_ = out.now();
  if (out.now() - told_at_ >= kRepeatQuorumNotice) {
    told_at_ = out.now();
    out.log(Level::Warning,
            cat("still waiting for another machine after ", seconds_text(out.now() - *empty_since_),
                " (up to ", limit, "), because this machine runs no script"));
  }
  if (out.now() - *empty_since_ < options_.timeout) return std::nullopt;
  return Stop{ExitCode::Failed, cat("no machine has joined within ", limit,
                                    ". Wait longer with --set cluster.join_timeout=SECONDS")};
}

Quorum::Count Quorum::count(const std::function<bool(WorkerId)>& is_ready) const {
  Count found;
  for (const Machine& machine : machines_.all()) {
    if (machine.is_local || !machine.is_present) continue;
    bool has_ready = machine.workers == 0;
    bool has_starting = false;
    for (std::uint32_t w = 0; w < machine.workers; ++w) {
      const WorkerId id{machine.first_worker + w};
      has_ready = has_ready || is_ready(id);
      has_starting = has_starting || (!is_ready(id) && !ended_.contains(id));
    }
    if (has_starting) ++found.starting;
    if (has_starting && machine.round_trip < options_.max_round_trip) ++found.awaited;
    if (has_ready && !has_starting) ++found.ready;
  }
  return found;
}

bool Quorum::is_met(Outbox& out, const std::function<bool(WorkerId)>& is_ready) {
  if (is_met_ || failure_) return is_met_;
  if (!since_) since_ = out.now();
  const Duration waited = out.now() - *since_;
  const Count now = count(is_ready);
  if (now.ready >= options_.machines) {
    is_met_ = now.awaited == 0 || waited >= options_.grace;
    if (!is_met_) out.emit(SetTimer{TimerId::Wake, *since_ + options_.grace});
    if (is_met_ && told_) out.log(Level::Info, cat(now.ready, " machines are ready"));
    return is_met_;
  }
  const std::string state = cat(
      now.ready, " of ", options_.machines, now.ready == 1 ? " is ready" : " are ready",
      now.starting == 0 ? ""
                        : cat(", ", now.starting, now.starting == 1 ? " is" : " are", " starting"));
  const std::uint32_t missing = options_.machines - now.ready;
  const std::string wanted = counted(missing, "more machine");
  if (waited >= options_.timeout) {
    failure_ = {ExitCode::Failed,
                cat("the run has waited ", fixed(to_seconds(waited), 0), " s for ", wanted, " (",
                    state, "), and has trained nothing. Start the other machines, lower ",
                    "--min-machines, or wait longer with --set cluster.join_timeout=SECONDS")};
  } else if (told_ != now || out.now() - told_at_ >= kRepeatQuorumNotice) {
    told_ = now;
    told_at_ = out.now();
    out.log(Level::Warning, cat("waiting up to ", fixed(to_seconds(options_.timeout - waited), 0),
                                " s for ", wanted, " (", state, ")"));
  }
  return false;
}

}  // namespace paceline::core
