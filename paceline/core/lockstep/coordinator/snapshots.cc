#include "paceline/core/lockstep/coordinator/snapshots.h"

#include <algorithm>
#include <span>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

constexpr Duration kCostOfAByte = std::chrono::nanoseconds(4);  // of the model, with its state

}  // namespace

Snapshots::Snapshots(RunState& run, const protocol::Enroll& script, std::optional<Replica> first)
    : run_(run), script_(script), replica_(std::move(first)) {
  took_ = kCostOfAByte * static_cast<std::int64_t>(model_bytes_);
}

bool Snapshots::covers(const protocol::Position& position) const {
  return replica_ && count_of(replica_->position.trained) >= count_of(position.trained);
}

void Snapshots::fetch(WorkerId worker, bool is_spare) {
  if (fetch_ && fetch_->worker == worker && fetch_->is_spare == is_spare) return;
  if (fetch_) forget(fetch_->worker);
  fetch_ = {worker, ++fetches_, is_spare};
  run_.out.send(worker_node(worker),
                protocol::FetchReplica{fetches_, is_spare, run_.links.window_bytes(worker)});
}

bool Snapshots::take(WorkerId worker, const protocol::ReplicaOffer& offer) {
  if (!fetch_ || fetch_->worker != worker || fetch_->number != offer.number) {
    decline_transfer(worker_node(worker), offer.number, run_.out);
    return true;
  }
  if (fetch_->incoming) return false;
  fetch_->offered = run_.out.now();
  fetch_->incoming = IncomingReplica::accept(worker_node(worker), offer, model_bytes_, run_.pool);
  return fetch_->incoming.has_value();
}

Snapshots::Taken Snapshots::take(WorkerId worker, const protocol::Chunk& chunk,
                                 const Payload& payload) {
  if (!fetch_ || fetch_->worker != worker || !fetch_->incoming) return {};
  if (!fetch_->incoming->take(chunk, payload, run_.out)) return {.fits = false};
  if (!fetch_->incoming->is_done()) return {};
  const Fetch fetch = *std::exchange(fetch_, std::nullopt);
  fetched_ = run_.out.now();
  took_ = std::max(3 * (fetched_ - fetch.offered),
                   kCostOfAByte * static_cast<std::int64_t>(model_bytes_));
  Replica replica = fetch.incoming->replica();
  const Status finite = check_finite(to_checkpoint(replica, script_, run_.options.seed));
  if (!finite) return {.finite = finite};
  if (!replica_ || count_of(replica.position.trained) >= count_of(replica_->position.trained)) {
    replica_ = std::move(replica);
    source_ = fetch.is_spare ? std::nullopt : std::optional(worker);
  }
  write_if_wanted();
  return {};
}

void Snapshots::forget(WorkerId worker) {
  if (!fetch_ || fetch_->worker != worker) return;
  if (fetch_->incoming) decline_transfer(worker_node(worker), fetch_->number, run_.out);
  fetch_.reset();
}

bool Snapshots::distrust(WorkerId worker) {
  forget(worker);
  if (source_ != worker || !replica_ || is_final_) return false;
  is_wanted_ = is_wanted_ || written_step_ == replica_->position.step;
  replica_.reset();
  return true;
}

bool Snapshots::is_due(std::uint64_t step) const {
  if (is_writing() || is_wanted_) return is_wanted_ && !is_writing();
  if (step <= written_step_) return false;
  const auto [every, every_samples] = run_.options.checkpoints;
  if (every_samples > 0 && step - written_step_ >= every_samples) return true;
  return every > Duration{} &&
         run_.out.now() - written_ >= std::max(every, 20 * (write_took_ + took_));
}

void Snapshots::write_if_wanted() {
  if (is_wanted_ && replica_ && !is_writing()) write(Save::When::Running);
}

void Snapshots::write(Save::When when) {
  PACELINE_CHECK(replica_, "a checkpoint needs a replica");
  is_wanted_ = false;
  ++writing_;
  written_ = run_.out.now();
  written_step_ = replica_->position.step;
  is_final_ |= when != Save::When::Running;
  if (when != Save::When::Running) run_.stats.model.saved = written_step_;
  Checkpoint checkpoint = to_checkpoint(*replica_, script_, run_.options.seed);
  record_reasons(run_.stats, checkpoint);
  run_.out.emit(Save{when, std::move(checkpoint)});
}

void Snapshots::written(const Saved& saved) {
  if (writing_ > 0) --writing_;
  if (!saved.sha256.empty()) run_.stats.model.sha256 = saved.sha256;
  if (is_final_) return;
  write_took_ = run_.out.now() - written_;
  run_.stats.checkpoints.problem = saved.problem;
  if (saved.problem.empty()) {
    ++run_.stats.checkpoints.written;
  } else {
    run_.out.log(Level::Warning, cat("training goes on without a new checkpoint: ", saved.problem));
  }
}

}  // namespace paceline::core::lockstep
