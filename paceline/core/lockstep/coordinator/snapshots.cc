#include "paceline/core/lockstep/coordinator/snapshots.h"

#include <algorithm>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/core/lockstep/verdict.h"

namespace paceline::core::lockstep {
namespace {

constexpr Duration kCostOfAByte = std::chrono::nanoseconds(4);  // of the model, with its state

}  // namespace

Snapshots::Snapshots(const protocol::Enroll& script, std::uint64_t seed,
                     CheckpointOptions checkpoints, std::optional<Replica> first,
                     const Members& members, Outbox& out, RunStats& stats, BufferPool& pool)
    : script_(script),
      seed_(seed),
      checkpoints_(checkpoints),
      members_(members),
      out_(out),
      stats_(stats),
      pool_(pool),
      model_bytes_(model_bytes_of(script)),
      replica_(std::move(first)),
      fetched_(out.now()),
      written_(out.now()),
      written_step_(replica_ ? replica_->position.step : 0) {
  took_ = kCostOfAByte * static_cast<std::int64_t>(model_bytes_);
}

bool Snapshots::covers(const protocol::Position& position) const {
  return replica_ && count_of(replica_->position.trained) >= count_of(position.trained);
}

void Snapshots::fetch(WorkerId worker, bool is_spare) {
  if (fetch_ && fetch_->worker == worker && fetch_->is_spare == is_spare) return;
  if (fetch_) forget(fetch_->worker);
  fetch_ = {worker, ++fetches_, is_spare};
  out_.send(worker_node(worker),
            protocol::FetchReplica{fetches_, is_spare, members_.window_bytes(worker)});
}

bool Snapshots::take(WorkerId worker, const protocol::ReplicaOffer& offer) {
  if (!fetch_ || fetch_->worker != worker || fetch_->number != offer.number) {
    decline_transfer(worker_node(worker), offer.number, out_);
    return true;
  }
  if (fetch_->incoming) return false;
  fetch_->offered = out_.now();
  fetch_->incoming = IncomingReplica::accept(worker_node(worker), offer, model_bytes_, pool_);
  return fetch_->incoming.has_value();
}

Snapshots::Taken Snapshots::take(WorkerId worker, const protocol::Chunk& chunk,
                                 const Payload& payload) {
  if (!fetch_ || fetch_->worker != worker || !fetch_->incoming) return {};
  if (!fetch_->incoming->take(chunk, payload, out_)) return {.fits = false};
  if (!fetch_->incoming->is_done()) return {};
  const Fetch fetch = *std::exchange(fetch_, std::nullopt);
  fetched_ = out_.now();
  took_ = std::max(3 * (fetched_ - fetch.offered),
                   kCostOfAByte * static_cast<std::int64_t>(model_bytes_));
  Replica replica = fetch.incoming->replica();
  const Status finite = check_finite(to_checkpoint(replica, script_, seed_));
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
  if (fetch_->incoming) decline_transfer(worker_node(worker), fetch_->number, out_);
  fetch_.reset();
}

bool Snapshots::distrust(WorkerId worker) {
  forget(worker);
  if (source_ != worker || !replica_ || stats_.model.saved) return false;
  is_wanted_ = is_wanted_ || written_step_ == replica_->position.step;
  replica_.reset();
  return true;
}

bool Snapshots::is_due(std::uint64_t step) const {
  if (is_writing() || is_wanted_) return is_wanted_ && !is_writing();
  if (step <= written_step_) return false;
  if (checkpoints_.every_samples > 0 && step - written_step_ >= checkpoints_.every_samples)
    return true;
  return checkpoints_.every > Duration{} &&
         out_.now() - written_ >= std::max(checkpoints_.every, 20 * (write_took_ + took_));
}

void Snapshots::write_if_wanted() {
  if (is_wanted_ && replica_ && !is_writing()) write(Save::When::Running);
}

void Snapshots::write(Save::When when) {
  is_wanted_ = false;
  ++writing_;
  written_ = out_.now();
  written_step_ = replica_->position.step;
  if (when != Save::When::Running) {
    Sha256 hash;
    read_in_slices(replica_->model, [&](std::span<const std::byte> bytes) { hash.update(bytes); });
    stats_.model.sha256 = hash.hex();
    stats_.model.saved = written_step_;
  }
  Checkpoint checkpoint = to_checkpoint(*replica_, script_, seed_);
  record_reasons(stats_, checkpoint);
  out_.emit(Save{when, std::move(checkpoint)});
}

void Snapshots::written(const Saved& saved) {
  if (writing_ > 0) --writing_;
  if (stats_.model.saved) return;
  write_took_ = out_.now() - written_;
  stats_.checkpoints.problem = saved.problem;
  if (saved.problem.empty()) {
    ++stats_.checkpoints.written;
  } else {
    out_.log(Level::Warning, cat("training goes on without a new checkpoint: ", saved.problem));
  }
}

}  // namespace paceline::core::lockstep
