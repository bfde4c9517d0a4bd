#include <algorithm>
#include <cmath>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/coordinator/training.h"
#include "paceline/core/lockstep/replica.h"

// This file has the part of Training that lets late workers go, and takes them back.
namespace paceline::core::lockstep {

// True: the run has stopped waiting for somebody.
bool Training::excuse_late_workers() {
  if (!takes_over_ || stop_mode_ || has_main_ended()) return false;
  std::optional<Holdup> holdup = rounds_.outrun();
  if (!holdup) {
    holdup = rounds_.is_empty() ? holdup_at_barrier() : rounds_.holdup();
    if (!barrier_.is_overdue(holdup)) return false;
  }
  if (!has_trusted(holdup->ready) || !findings_.allow_taking_over()) return false;
  if (merges(plan_.mode)) findings_.note_lost_change();
  barrier_.excuse(*holdup);
  for (const WorkerId worker : holdup->awaited) {
    rounds_.excuse(worker);
    snapshots_.forget(worker);
  }
  return true;
}

// The workers of the last plan have made all its steps, so no awaited worker has a better replica.
std::optional<Holdup> Training::holdup_at_barrier() {
  if (awaited_.empty() || awaited_.contains(members_.main())) return std::nullopt;
  Holdup holdup{.place = {members_.last_round()}, .awaited = awaited_};
  for (const auto& [worker, share] : plan_.shares) {
    const Presence* const presence = members_.find(worker);
    if (presence == nullptr || awaited_.contains(worker) || presence->has_left_loop()) continue;
    if (presence->has_sound_replica() && presence->report->position.step >= stats_.version)
      holdup.ready[worker] = 0;
  }
  return holdup;
}

// True: the run would go back to an older replica, and first waits for the workers that are behind.
bool Training::recalls_for(const std::optional<Lead>& lead) {
  const bool is_current =
      lead && count_of(lead->position.trained) / script_.units >= stats_.samples.applied;
  const bool is_spoiled =
      lead && lead->worker && members_.find(*lead->worker)->health == Health::Spoiled;
  return (!is_current || is_spoiled) && stop_mode_ < StopMode::Cancel && recall_all();
}

bool Training::recall_all() {
  bool has_recalled = false;
  for (const WorkerId worker : members_.behind()) {
    if (members_.find(worker)->is_idle()) continue;
    barrier_.recall(worker);
    has_recalled = true;
  }
  return has_recalled;
}

// The main script makes every step, and ends each epoch before the next one is trained.
bool Training::awaits_main(const Lead& lead, bool is_over) {
  const WorkerId id = members_.main();
  const Presence* const main = members_.find(id);
  if (main == nullptr || !main->is_willing() || holds(id, lead.position, true)) return false;
  if (main->standing == Standing::Back) catch_up_.begin(id);
  if (main->standing != Standing::Late && main->standing != Standing::Follows) return false;
  if (!is_over && main->report->epoch >= epoch_ && !catch_up_.is_out_of_room(id)) return false;
  if (main->standing == Standing::Late) barrier_.recall(id);
  return true;
}

// Under a code, or while the main worker catches up, the others are a few steps ahead of it.
void Training::note_early_end() {
  const Presence& main = *members_.find(members_.main());
  const std::uint64_t step = main.report->position.step;
  if (step >= stats_.version) return;
  if (main.has_left_loop() && main.told->run_epoch > main.told->epoch && !is_complete_) {
    failure_ =
        "the main script has ended while it passed through epochs that were trained already, in "
        "which it sees old weights. Loop over paceline.epochs(n), and go on with --resume";
  }
  if (merges(plan_.mode)) return;
  findings_.take({protocol::Finding::Effect::Difference, "early_end",
                  cat("the main script has ended with the weights of step ", step,
                      ", and the run's checkpoint has those of step ", stats_.version)});
}

bool Training::awaits_followers(const Lead& lead) {
  for (const WorkerId worker : members_.behind()) {
    const bool follows = members_.find(worker)->standing == Standing::Follows;
    if (follows && catch_up_.is_near(worker) && !holds(worker, lead.position, true))
      awaited_.insert(worker);
  }
  return !awaited_.empty();
}

// True: a worker of `plan` catches up first, so the others need another plan until then.
bool Training::sends_to_follow(const Plan& plan, const Lead& lead) {
  if (!stats_.training || merges(plan_.mode) || !exchanges_gradients(plan.mode)) return false;
  std::uint64_t capacity = 0;
  for (const auto& [worker, share] : plan_.shares) {
    if (holds(worker, lead.position, true)) capacity += members_.find(worker)->script.capacity;
  }
  return capacity >= script_.units && std::ranges::any_of(plan.shares, [&](const auto& each) {
           return !holds(each.first, lead.position, false) &&
                  !check_.is_level(each.first, lead.position.step) && catch_up_.begin(each.first);
         });
}

// The means reach a late worker's process even while its script stalls.
void Training::feed_merges(WorkerId worker) {
  Presence& presence = *members_.find(worker);
  presence.base = merge_log_.feed(worker, presence.base, out_);
}

// One worker has trained alone, and others have its base. So one merge of that worker by itself
// brings them its weights, in far fewer bytes than a copy. True: that round is assigned.
bool Training::publishes_change(const Plan& plan, const Lead& lead,
                                std::span<const Candidate> all) {
  if (!merges(plan.mode) || !lead.worker || !stats_.training ||
      plan.encoding.compression != Compression::Sparse)
    return false;
  const auto source = std::ranges::find(all, *lead.worker, &Candidate::id);
  const auto gains = [&](const Candidate& each) {
    return plan.shares.contains(each.id) && each.has_base && !each.has_weights;
  };
  if (source == all.end() || source->capacity < script_.units || !std::ranges::any_of(all, gains))
    return false;
  const Presence& presence = *members_.find(source->id);
  if (presence.base == lead.position.weights || presence.report->epoch != epoch_) return false;
  // The error should stay below the change of one step, however many steps the message stands for.
  const std::uint64_t steps =
      lead.position.step - std::min(lead.position.step, merge_log_.last_step());
  const double bits = std::min(8.0, 1 + 0.7 * std::log2(1 + static_cast<double>(steps)));
  adopt({.mode = protocol::Mode::Local,
         .shares = {{source->id, script_.units}},
         .encoding = {Compression::Sparse, std::max(plan.encoding.bits, bits)},
         .is_trial = true,
         .step_seconds = plan.step_seconds},
        all);
  wants_barrier_ = true;
  sync_points_.resume(epoch_, lead.position.step, plan_, script_.units);
  rounds_.begin_at(lead.position, epoch_);
  assign();
  return true;
}

// Says whether a worker that is behind needs a barrier now.
bool Training::is_anybody_due() {
  return std::ranges::any_of(members_.behind(), [&](WorkerId worker) {
    const Presence& presence = *members_.find(worker);
    if (presence.is_benched || !presence.is_willing()) return false;
    if (worker == members_.main() && catch_up_.is_out_of_room(worker)) return true;
    if (presence.standing == Standing::Follows) return catch_up_.is_near(worker);
    return presence.is_idle() && presence.report->epoch >= epoch_;
  });
}

}  // namespace paceline::core::lockstep
