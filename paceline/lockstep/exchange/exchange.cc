#include "paceline/lockstep/exchange/exchange.h"

#include <algorithm>
#include <utility>

#include "paceline/protocol/validate.h"

namespace paceline::lockstep {
namespace {

// The number of buckets is a trade-off. The last mean returns one bucket's time after the upload
// ends, which favours small buckets. But each bucket costs two messages.
constexpr std::size_t kWantedBuckets = 16;
constexpr std::size_t kMinBucketFloats = 32U << 10U;
constexpr std::size_t kMaxWantedFloats = 1U << 20U;
constexpr Duration kDialDeadline = std::chrono::seconds(5);

}  // namespace

Layout::Layout(std::span<const Tensor> tensors) : header_(tensors.size() + 1), size_(header_) {
  trained_ = header_;
  for (const Tensor& tensor : tensors) {
    if (trained_ == size_ && tensor.kind != TensorKind::Trained) trained_ += tensor.size();
    size_ += tensor.size();
  }
  const std::size_t bucket =
      std::clamp(size_ / kWantedBuckets + 1, kMinBucketFloats, kMaxWantedFloats);
  stripes_ = static_cast<std::uint32_t>((size_ + bucket - 1) / bucket);
}

std::optional<Layout> Layout::sliced(const protocol::Slicing& slicing) const {
  Layout layout = *this;
  if (slicing.slices.empty()) return layout;
  layout.stripes_ = slicing.stripes;
  layout.cuts_ = {0};
  for (const std::uint32_t slice : slicing.slices) {
    layout.cuts_.push_back(layout.cuts_.back() + slice);
  }
  const std::size_t stripe = size_ / slicing.stripes;
  const std::size_t largest = stripe * std::ranges::max(slicing.slices) / layout.cuts_.back() + 3;
  const std::size_t limit =
      slicing.slices.size() > 1 ? protocol::kMaxBucketFloats : protocol::kMaxHostBucketFloats;
  const bool fits = stripe >= slicing.slices.size() && largest <= limit;
  return fits ? std::optional(std::move(layout)) : std::nullopt;
}

// Each slice gets one float, and its share of the rest of the stripe.
protocol::Range Layout::bucket(std::uint32_t index) const {
  const std::size_t stripe = index / slices();
  const std::size_t begin = stripe * size_ / stripes_;
  const std::size_t rest = (stripe + 1) * size_ / stripes_ - begin - slices();
  const auto cut = [&](std::size_t slice) { return slice + rest * cuts_[slice] / cuts_.back(); };
  const std::size_t slice = index % slices();
  return {begin + cut(slice), cut(slice + 1) - cut(slice)};
}

BucketFormat Layout::format(std::uint32_t index, Compression compression) const {
  const auto [begin, count] = bucket(index);
  const std::size_t lossless = std::clamp(trained_, begin, begin + count) - begin;
  BucketFormat format{begin, static_cast<std::uint32_t>(count),
                      static_cast<std::uint32_t>(lossless), compression};
  if (compression != Compression::Sparse) return format;
  const sparse::Shape tiling = shape();
  const auto tiles_before = [&](std::size_t at) {
    return tiling.tiles(at - std::min(at, trained_));
  };
  const std::size_t tiles = tiles_before(begin + count) - tiles_before(begin);
  format.floats = static_cast<std::uint32_t>(lossless + tiles * tiling.tile());
  format.depth = static_cast<std::uint8_t>(tiling.depth);
  return format;
}

// ---- links ----

void AggregatorLinks::keep(const std::set<NodeId>& owners) {
  for (auto dial = dials_.begin(); dial != dials_.end();) {
    const NodeId node = (dial++)->first;
    if (!owners.contains(node)) close(node);
  }
  for (const NodeId owner : owners) {
    if (owner == kCoordinator) continue;
    if (dials_.try_emplace(owner, Dial{out_.now()}).second) out_.emit(core::Connect{owner, ""});
  }
}

void AggregatorLinks::on_up(NodeId node) {
  if (const auto dial = dials_.find(node); dial != dials_.end()) dial->second.is_up = true;
}

void AggregatorLinks::close(NodeId node) {
  if (dials_.erase(node) > 0) out_.emit(core::Disconnect{node});
}

bool AggregatorLinks::is_up(NodeId owner) const {
  const auto dial = dials_.find(owner);
  return owner == kCoordinator || (dial != dials_.end() && dial->second.is_up);
}

std::vector<NodeId> AggregatorLinks::overdue() const {
  std::vector<NodeId> found;
  for (const auto& [node, dial] : dials_) {
    if (!dial.is_up && out_.now() - dial.since > kDialDeadline) found.push_back(node);
  }
  return found;
}

// ---- sending ----

Encoder::Encoder(const protocol::Assign& round, Layout layout, protocol::Bucket first,
                 const AggregatorLinks& links, BufferPool& pool)
    : head(first),
      layout_(std::move(layout)),
      route_(round.route),
      window_(is_spread(route_)
                  ? std::min(round.slicing.window, round.slicing.stripes) * layout_.slices()
                  : layout_.buckets()),
      encoding_(round.encoding),
      links_(links),
      pool_(pool),
      buckets_(layout_.buckets()),
      has_mean_(layout_.buckets()),
      packed_(layout_.buckets()),
      sent_(packed_),
      gathered_(packed_) {}

// A vector without weight is not sent.
double Encoder::pack(const Gradient& gradient, std::size_t offset, double weight) {
  if (packed_ > 0) head.weight = weight;
  double squares = 0;
  while (packed_ > 0 && layout_.bucket(packed_ - 1).begin >= offset) {
    const BucketFormat format = layout_.format(--packed_, encoding_.compression);
    if (!(weight > 0)) continue;
    Gradient::Packed packed = gradient.pack(format, pool_);
    buckets_[packed_] = std::move(packed.payload);
    squares += packed.squares;
  }
  return squares;
}

void Encoder::ready(core::Outbox& out) {
  if (packed_ == 0 && is_spread(route_) && !std::exchange(has_offered_, true))
    out.send(kCoordinator, protocol::offer_of(head));
  send(out);
}

void Encoder::ready(std::vector<Payload> buckets, core::Outbox& out) {
  buckets_ = std::move(buckets);
  packed_ = 0;
  ready(out);
}

// A message without a link would be lost, so a bucket waits for the link to its owner.
void Encoder::send(core::Outbox& out) {
  head.attempt = route_.attempt;
  head.workers = route_.workers;
  while (sent_ > packed_ && gathered_ - sent_ < window_) {
    const NodeId owner = owner_of(route_, sent_ - 1);
    if (!links_.is_up(owner)) return;
    head.index = --sent_;
    head.format = layout_.format(sent_, encoding_.compression);
    out.send(owner, head, head.weight > 0 ? buckets_[sent_] : nullptr);
  }
}

void Encoder::reroute(const protocol::Route& route, core::Outbox& out) {
  route_ = route;
  sent_ = gathered_ = layout_.buckets();
  has_mean_.assign(layout_.buckets(), false);
  largest_mean_ = 0;
  send(out);
}

bool Encoder::awaits(const protocol::Mean& mean) const {
  return mean.exchange == head.exchange && mean.attempt == route_.attempt && mean.index >= sent_ &&
         mean.index < gathered_ && !has_mean_[mean.index];
}

// The coordinator measures its own means.
void Encoder::measure(const protocol::Mean& mean, const Payload& payload) {
  if (owner_of(route_, mean.index) == kCoordinator) return;
  const BucketFormat format = layout_.format(mean.index, encoding_.compression);
  largest_mean_ = std::max(largest_mean_, magnitude_of(format, payload).largest);
}

void Encoder::note(const protocol::Mean& mean, core::Outbox& out) {
  has_mean_[mean.index] = true;
  while (gathered_ > 0 && has_mean_[gathered_ - 1]) --gathered_;
  if (gathered_ == 0 && is_spread(route_)) {
    out.send(kCoordinator, protocol::Gathered{head.exchange, route_.attempt, largest_mean_});
  }
  send(out);
}

std::size_t Encoder::arrived() const {
  return gathered_ < layout_.buckets() ? layout_.bucket(gathered_).begin : layout_.size();
}

void Encoder::withdraw_mean(Gradient& gradient) const {
  for (std::uint32_t index = 0; index < layout_.buckets(); ++index) {
    if (buckets_[index])
      gradient.take_mean(layout_.format(index, encoding_.compression), buckets_[index]);
  }
}

}  // namespace paceline::lockstep
