#include "paceline/lockstep/coordinator/recovery/snapshots.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"

namespace paceline::lockstep {
namespace {

constexpr Duration kCostOfAByte = std::chrono::nanoseconds(4);  // of the model, with its state

}  // namespace

Snapshots::Snapshots(const RunState& run, const protocol::Enroll& script,
                     std::optional<Replica> first)
    : run_(run), script_(script), replica_(std::move(first)) {
  const auto bytes = static_cast<std::int64_t>(model_bytes_);
  took_ = kCostOfAByte * bytes;
  written_.took = core::estimated_write_time(model_bytes_);
}

bool Snapshots::covers(const protocol::Position& position) const {
  if (!replica_ || count_of(replica_->position.trained) < count_of(position.trained)) return false;
  // A loop that may count has also passed the steps that have trained nothing.
  return !script_.auditing.may_count || replica_->position.step >= position.step;
}

void Snapshots::fetch(WorkerId worker, Kind kind) {
  if (fetch_ && fetch_->worker == worker &&
      (fetch_->kind == kind || (fetch_->kind == Kind::Whole && kind != Kind::Backup)))
    return;
  if (fetch_) forget(fetch_->worker);
  fetch_ = {worker, ++fetches_, kind};
  run_.out.send(worker_node(worker),
                protocol::FetchReplica{fetches_, kind, run_.links.window_bytes(worker)});
}

bool Snapshots::take(WorkerId worker, const protocol::ReplicaOffer& offer) {
  if (!fetch_ || fetch_->worker != worker || fetch_->number != offer.number) {
    core::decline_transfer(worker_node(worker), offer.number, run_.out);
    return true;
  }
  const bool is_brief = fetch_->kind == Kind::Brief;
  if (fetch_->incoming || offer.has_model == is_brief || (is_brief && offer.state_bytes == 0))
    return false;
  fetch_->offered = run_.out.now();
  fetch_->incoming = IncomingReplica::accept(worker_node(worker), offer, model_bytes_, run_.pool);
  return fetch_->incoming.has_value();
}

// It checks each chunk as it arrives, so that no message waits for a pass over the whole model.
Snapshots::Taken Snapshots::take(WorkerId worker, const protocol::Chunk& chunk,
                                 const Payload& payload) {
  if (!fetch_ || fetch_->worker != worker || !fetch_->incoming || fetch_->number != chunk.number)
    return {};
  if (!fetch_->incoming->take(chunk, payload, run_.out)) return {.fits = false};
  if (fetch_->kind != Kind::Brief && chunk.offset < model_bytes_) {
    if (chunk.offset % sizeof(float) != 0) return {.fits = false};
    if (fetch_->finite) {
      fetch_->finite = core::check_finite(script_.tensors, chunk.offset / sizeof(float),
                                          floats(payload), fetch_->incoming->step());
    }
  }
  if (!fetch_->incoming->is_done()) return {};
  const Fetch fetch = *std::exchange(fetch_, std::nullopt);
  if (fetch.kind == Kind::Brief) {
    brief_ = fetch.incoming->replica();
    return {};
  }
  fetched_ = run_.out.now();
  took_ = std::max(3 * (fetched_ - fetch.offered),
                   kCostOfAByte * static_cast<std::int64_t>(model_bytes_));
  Replica replica = fetch.incoming->replica();
  replica.has_optimizer = fetch.kind != Kind::Result;
  if (!fetch.finite) return {.finite = fetch.finite};
  if (!replica_ || count_of(replica.position.trained) >= count_of(replica_->position.trained)) {
    replica_ = std::move(replica);
    source_ = fetch.kind == Kind::Backup ? std::nullopt : std::optional(worker);
  }
  if (!run_.roster.has_main_ended()) write_if_wanted();  // Otherwise the last write follows.
  return {};
}

void Snapshots::forget(WorkerId worker) {
  if (!fetch_ || fetch_->worker != worker) return;
  if (fetch_->incoming) core::decline_transfer(worker_node(worker), fetch_->number, run_.out);
  fetch_.reset();
}

bool Snapshots::invalidate(WorkerId worker) {
  forget(worker);
  brief_.reset();
  if (source_ != worker || !replica_ || is_final_) return false;
  is_wanted_ = is_wanted_ || written_.step == replica_->position.step;
  replica_.reset();
  return true;
}

bool Snapshots::is_near_end(std::uint64_t step) const {
  constexpr Duration kPromptEnd = std::chrono::seconds(30);  // A script may evaluate for hours.
  if (script_.last_step == 0 || step + 1 < script_.last_step) return false;
  return step < script_.last_step || run_.out.real_time() - run_.progress.advanced() < kPromptEnd;
}

bool Snapshots::is_due(std::uint64_t step) const {
  if (is_writing() || is_wanted_) return is_wanted_ && !is_writing();
  if (step <= written_.step || is_near_end(step)) return false;
  const auto [every, every_samples] = run_.options.checkpoints;
  if (every_samples > 0 && step - written_.step >= every_samples) return true;
  return every > Duration{} &&
         run_.out.now() - written_.began >= std::max(every, 20 * (written_.took + took_));
}

void Snapshots::write_if_wanted() {
  if (is_wanted_ && replica_ && replica_->has_optimizer && !is_writing())
    write(core::Save::When::Running);
}

void Snapshots::drop_optimizer() {
  replica_->state = replica_->essential_state();
  replica_->has_optimizer = false;
}

void Snapshots::write(core::Save::When when) {
  PACELINE_CHECK(replica_, "a checkpoint needs a replica");
  is_wanted_ = false;
  ++writing_;
  written_.began = run_.out.now();
  written_.step = replica_->position.step;
  is_final_ |= when != core::Save::When::Running;
  if (when != core::Save::When::Running) run_.metrics.set_saved_step(written_.step);
  core::Checkpoint checkpoint = to_checkpoint(*replica_, script_, run_.options.seed);
  core::record_reasons(run_.stats, checkpoint);
  run_.out.emit(core::Save{when, std::move(checkpoint)});
}

void Snapshots::written(const core::Saved& saved) {
  if (writing_ > 0) --writing_;
  run_.metrics.count_checkpoint(saved, is_final_);
  if (saved.problem.empty() && !is_writing()) run_.metrics.set_newest_checkpoint(written_.step);
  if (!is_final_) written_.took = run_.out.now() - written_.began;
}

}  // namespace paceline::lockstep
