#include "paceline/core/lockstep/backup.h"

#include <algorithm>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

constexpr int kIntervalOverCost = 50;
constexpr Duration kCostOfAByte = std::chrono::nanoseconds(4);  // of the model, with its state

}  // namespace

Backup::Backup(const protocol::Enroll& script, std::uint64_t seed, CheckpointOptions checkpoints,
               std::optional<Replica> first, Outbox& out, RunStats& stats)
    : script_(script),
      seed_(seed),
      checkpoints_(checkpoints),
      out_(out),
      stats_(stats),
      replica_(std::move(first)),
      fetched_(out.now()),
      written_(out.now()),
      written_step_(replica_ ? replica_->position.step : 0) {
  for (const Tensor& tensor : script.tensors) model_bytes_ += tensor.size() * sizeof(float);
  took_ = kCostOfAByte * static_cast<std::int64_t>(model_bytes_);
}

bool Backup::covers(const protocol::Position& position) const {
  return replica_ && count_of(replica_->position.trained) >= count_of(position.trained);
}

void Backup::fetch(WorkerId worker) {
  if (fetch_ && fetch_->worker == worker) return;
  fetch_ = {worker, ++fetches_, out_.now()};
  out_.send(worker_node(worker), protocol::FetchReplica{fetches_});
}

bool Backup::take(WorkerId worker, const protocol::ReplicaPart& part, const Payload& payload) {
  if (!fetch_ || fetch_->worker != worker || fetch_->number != part.number) return true;
  if (!part.is_model) {
    fetch_->state = payload;
    fetch_->since = out_.now();  // The time before may have been the script's own.
    return true;
  }
  if (size_of(payload) != model_bytes_) return false;
  const Fetch fetch = *std::exchange(fetch_, std::nullopt);
  fetched_ = out_.now();
  took_ = std::max(3 * (fetched_ - fetch.since),
                   kCostOfAByte * static_cast<std::int64_t>(model_bytes_));
  if (!replica_ || count_of(part.position.trained) >= count_of(replica_->position.trained)) {
    replica_ = {part.position, payload, fetch.state};
    source_ = worker;
  }
  write_if_wanted();
  return true;
}

void Backup::forget(WorkerId worker) {
  if (fetch_ && fetch_->worker == worker) fetch_.reset();
}

void Backup::distrust(WorkerId worker) {
  forget(worker);
  if (source_ != worker || !replica_ || stats_.model.saved) return;
  is_wanted_ = is_wanted_ || written_step_ == replica_->position.step;
  replica_.reset();
}

void Backup::send_to(WorkerId worker, std::uint64_t number) const {
  const NodeId node = worker_node(worker);
  out_.send(node, protocol::ReplicaPart{number, replica_->position, false}, replica_->state);
  out_.send(node, protocol::ReplicaPart{number, replica_->position, true}, replica_->model);
}

bool Backup::is_cheap() const { return out_.now() - fetched_ >= kIntervalOverCost * took_; }

bool Backup::is_due(std::uint64_t step, std::optional<Duration> every) const {
  if (is_writing() || is_wanted_) return is_wanted_ && !is_writing();
  if (step <= written_step_) return false;
  if (checkpoints_.every_samples > 0 && step - written_step_ >= checkpoints_.every_samples)
    return true;
  if (checkpoints_.every > Duration{})
    every = std::min(every.value_or(Duration::max()), checkpoints_.every);
  return every && out_.now() - written_ >= std::max(*every, 20 * (write_took_ + took_));
}

void Backup::write_if_wanted() {
  if (is_wanted_ && replica_ && !is_writing()) write(Save::When::Running);
}

void Backup::write(Save::When when) {
  is_wanted_ = false;
  ++writing_;
  written_ = out_.now();
  written_step_ = replica_->position.step;
  if (when != Save::When::Running) {
    stats_.model.sha256 = sha256_hex(replica_->model->bytes());
    stats_.model.saved = written_step_;
  }
  out_.emit(Save{when, to_checkpoint(*replica_, script_, seed_)});
}

void Backup::written(const Saved& saved) {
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
