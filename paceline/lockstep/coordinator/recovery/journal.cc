#include "paceline/lockstep/coordinator/recovery/journal.h"

#include <algorithm>
#include <utility>

#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {
namespace {

constexpr double kJournalBytes = 256U << 20U;
// A replica with Adam's state has the size of three gradients, and is sent twice: to the
// coordinator, and on to the worker. So a replay of up to six means never moves more bytes.
constexpr double kMinJournalVectors = 6;
constexpr double kMaxJournalVectors = 1024;

std::size_t room_for(const Journal::Step& step) {
  return std::max<std::size_t>(step.exchanges.size(), 1);
}

}  // namespace

Journal::Journal(double vector_bytes)
    : capacity_(static_cast<std::size_t>(
          std::clamp(kJournalBytes / vector_bytes, kMinJournalVectors, kMaxJournalVectors))) {}

void Journal::move_to(ReplicaId replica) {
  if (replica == replicas_.back()) return;
  replicas_ = {replica};
  steps_.clear();
  size_ = 0;
}

void Journal::append(Step step) {
  const std::uint64_t id =
      common_id(step.assign.round, static_cast<std::uint32_t>(step.exchanges.size()));
  size_ += room_for(step);
  replicas_.push_back({id, id});
  steps_.push_back(std::move(step));
  while (size_ > capacity_) {
    size_ -= room_for(steps_.front());
    steps_.pop_front();
    replicas_.pop_front();
  }
}

std::optional<std::size_t> Journal::lag(ReplicaId replica) const {
  const auto found = std::find(replicas_.rbegin(), replicas_.rend(), replica);
  if (found == replicas_.rend()) return std::nullopt;
  return static_cast<std::size_t>(found - replicas_.rbegin());
}

ReplicaId Journal::replay(ReplicaId replica, WorkerId worker, std::uint64_t round,
                          core::Outbox& out) const {
  const std::size_t index = steps_.size() - *lag(replica);
  const Step& step = steps_[index];
  protocol::Assign assign = step.assign;
  assign.replay = {std::exchange(assign.round, round),
                   static_cast<std::uint32_t>(step.exchanges.size())};
  assign.route = {.owners = std::vector(assign.route.owners.size(), kCoordinator)};
  out.send(worker_node(worker), std::move(assign));
  for (const Exchange& exchange : step.exchanges) {
    protocol::Commit commit = exchange.commit;
    commit.exchange.round = round;
    for (const auto& [bucket, mean] : exchange.means) {
      out.send(worker_node(worker), protocol::Mean{commit.exchange, bucket}, mean);
    }
    out.send(worker_node(worker), std::move(commit));
  }
  return replicas_[index + 1];
}

}  // namespace paceline::lockstep
