#include "paceline/lockstep/worker/exchanger.h"

#include <utility>

#include "paceline/base/check.h"
#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

const RoundExchange::Committed* RoundExchange::committed(std::uint32_t index) const {
  const auto found = inbound_.find(index);
  return found != inbound_.end() && found->second.committed ? &*found->second.committed : nullptr;
}

std::shared_ptr<Encoder> RoundExchange::send(protocol::Bucket head) {
  PACELINE_CHECK(!encoder_, "one exchange is open at most");
  PACELINE_CHECK(exchanger_.rounds_.contains(assign_.round), "a closed round sends nothing");
  head.committed = exchanger_.committed_;
  return encoder_ =
             std::make_shared<Encoder>(assign_, layout_, head, exchanger_.links_, exchanger_.pool_);
}

std::shared_ptr<Encoder> RoundExchange::send_gradient(std::uint32_t index) {
  return send({.exchange = {assign_.round, index}, .steps = 1});
}

void RoundExchange::send_change(protocol::Bucket head, std::vector<Payload> buckets) {
  head.exchange = {assign_.round};
  send(head)->ready(std::move(buckets), exchanger_.out_);
}

void RoundExchange::unpack_means(std::uint32_t index, Gradient& gradient) {
  for (const auto& [bucket, mean] : std::exchange(inbound_[index].means, {})) {
    gradient.take_mean(layout_.format(bucket, assign_.encoding.compression), mean);
  }
}

std::vector<MergeBucket> RoundExchange::merge_buckets() {
  std::vector<MergeBucket> buckets;
  for (const auto& [bucket, mean] : inbound_[0].means) {
    const BucketFormat format = layout_.format(bucket, assign_.encoding.compression);
    buckets.push_back({format, summands_of(format, mean, encoder_->bucket(bucket))});
  }
  return buckets;
}

std::optional<RoundExchange::Committed> RoundExchange::end(std::uint32_t index) {
  encoder_.reset();
  auto inbound = inbound_.extract(index);
  return inbound ? std::move(inbound.mapped().committed) : std::nullopt;
}

std::shared_ptr<RoundExchange> Exchanger::open(const protocol::Assign& assign) {
  std::optional<Layout> layout = layout_.sliced(assign.slicing);
  if (!layout) return nullptr;
  rounds_[assign.round] = std::make_shared<RoundExchange>(*this, assign, std::move(*layout));
  links_.keep(owners());
  return rounds_[assign.round];
}

// The new attempt brings each mean again, before its Commit.
bool Exchanger::take(const protocol::Reroute& reroute) {
  if (!rounds_.contains(reroute.round)) return true;
  RoundExchange& round = *rounds_[reroute.round];
  if (reroute.route.owners.size() != round.assign_.route.owners.size()) return false;
  round.assign_.route = reroute.route;
  links_.keep(owners());
  if (round.encoder_ && round.committed(round.encoder_->head.exchange.index) == nullptr) {
    round.inbound_.erase(round.encoder_->head.exchange.index);
    round.encoder_->reroute(reroute.route, out_);
  }
  return true;
}

// In a replay, the coordinator sends the mean although this worker has sent nothing.
bool Exchanger::take(NodeId owner, const protocol::Mean& mean, const Payload& payload) {
  if (!rounds_.contains(mean.exchange.round)) return true;
  RoundExchange& round = *rounds_[mean.exchange.round];
  const protocol::Assign& assign = round.assign_;
  const bool is_awaited = round.encoder_ && round.encoder_->awaits(mean);
  if (!is_awaited && !(assign.replay && owner == kCoordinator)) return true;
  if (owner != owner_of(assign.route, mean.index)) return false;
  Payload whole = payload;  // with this worker's own summand, if the coordinator has not seen it
  if (is_awaited && assign.encoding.compression == Compression::Sparse) {
    const auto summands = summands_of(round.layout_.format(mean.index, Compression::Sparse),
                                      payload, round.encoder_->bucket(mean.index));
    if (summands.empty()) return false;
    if (owner != kCoordinator) whole = pack_summands(summands, pool_);
  } else if (mean.index >= round.layout_.buckets() ||
             !fits(round.layout_.format(mean.index, assign.encoding.compression), payload)) {
    return false;
  }
  round.inbound_[mean.exchange.index].means[mean.index] = payload;
  if (assign.forwards_means && owner != kCoordinator) out_.send(kCoordinator, mean, whole);
  if (is_awaited && merges(assign.mode)) round.encoder_->measure(mean, whole);
  if (is_awaited) round.encoder_->note(mean, out_);
  return true;
}

void Exchanger::take(const protocol::Commit& commit) {
  if (!rounds_.contains(commit.exchange.round)) return;
  RoundExchange& round = *rounds_[commit.exchange.round];
  round.inbound_[commit.exchange.index].committed = RoundExchange::Committed{commit, out_.now()};
  committed_ = ErrorFeedback::id_of(commit.exchange, round.assign_.route.attempt);
}

void Exchanger::link_up(NodeId aggregator) {
  links_.on_up(aggregator);
  for (const auto& [number, round] : rounds_) {
    if (round->encoder_) round->encoder_->send(out_);
  }
}

void Exchanger::link_down(NodeId aggregator) {
  links_.close(aggregator);
  if (owners().contains(aggregator)) out_.send(kCoordinator, protocol::Unreachable{aggregator});
}

void Exchanger::tick() {
  for (const NodeId aggregator : links_.overdue()) link_down(aggregator);
}

std::set<NodeId> Exchanger::owners() const {
  std::set<NodeId> found;
  for (const auto& [number, round] : rounds_) {
    found.insert(round->assign_.route.owners.begin(), round->assign_.route.owners.end());
  }
  return found;
}

}  // namespace paceline::lockstep
