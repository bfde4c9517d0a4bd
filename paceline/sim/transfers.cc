#include "paceline/sim/transfers.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

namespace paceline::sim {
namespace {

constexpr double kNone = 0.5;  // Bytes below which a remainder is a rounding error.

}  // namespace

Transfers::Id Transfers::begin(End from, End to, double bytes, double weight,
                               std::function<void()> done) {
  advance();
  transfers_.push_back({.id = ++last_,
                        .ends = {from, to},
                        .left = bytes,
                        .weight = weight,
                        .done = std::move(done)});
  settle_soon();
  return last_;
}

void Transfers::cancel(Id id) {
  advance();
  if (std::erase_if(transfers_, [&](const Transfer& each) { return each.id == id; }) > 0) {
    settle_soon();
  }
}

// Plans one call of settle() for all transfers that begin or end at this time.
void Transfers::settle_soon() {
  if (std::exchange(is_settling_, true)) return;
  world_.plan(world_.now(), [this] {
    is_settling_ = false;
    settle();
  });
}

void Transfers::settle() {
  advance();
  std::vector<std::function<void()>> done;
  for (Transfer& each : transfers_) {
    if (each.left <= kNone) done.push_back(std::move(each.done));
  }
  std::erase_if(transfers_, [](const Transfer& each) { return each.left <= kNone; });
  share();
  double next = std::numeric_limits<double>::infinity();  // nanoseconds
  for (const Transfer& each : transfers_) next = std::min(next, each.left / each.rate * 1e9);
  const std::uint64_t plan = ++plan_;
  if (!transfers_.empty()) {
    const double room = static_cast<double>((Time::max() - world_.now()).count()) / 2;
    const Duration wait{static_cast<std::int64_t>(std::ceil(std::min(next, room)))};
    world_.plan(world_.now() + wait, [this, plan] {
      if (plan == plan_) settle();
    });
  }
  for (const auto& each : done) each();
}

void Transfers::advance() {
  const double seconds = to_seconds(world_.now() - std::exchange(since_, world_.now()));
  if (seconds == 0) return;
  for (Transfer& each : transfers_) each.left -= each.rate * seconds;
}

// Finds the end whose transfers get the lowest rate per weight, and gives them their shares. It
// then repeats this for the other transfers.
void Transfers::share() {
  constexpr double kUnbounded = 1e18;
  std::vector<Transfer*> open;
  for (Load& load : loads_) load = {};
  for (Transfer& each : transfers_) {
    each.rate = kUnbounded;
    for (const End& end : each.ends) {
      if (end.rate == 0) continue;
      if (loads_.size() <= end.index) loads_.resize(end.index + 1);
      loads_[end.index].free = end.rate;
      ++loads_[end.index].count;
      loads_[end.index].weight += each.weight;
    }
    open.push_back(&each);
  }
  while (!open.empty()) {
    std::size_t narrow = loads_.size();
    double min_rate = kUnbounded;
    for (std::size_t i = 0; i < loads_.size(); ++i) {
      if (loads_[i].count == 0) continue;
      const double part = loads_[i].free / loads_[i].weight;  // rate per unit of weight
      if (part < min_rate) min_rate = part, narrow = i;
    }
    if (narrow == loads_.size()) return;  // The other transfers have no bound.
    std::erase_if(open, [&](Transfer* each) {
      const auto is_at = [&](const End& end) { return end.rate != 0 && end.index == narrow; };
      if (!is_at(each->ends[0]) && !is_at(each->ends[1])) return false;
      each->rate = std::max(min_rate * each->weight, 1e-3);
      for (const End& end : each->ends) {
        if (end.rate == 0) continue;
        Load& load = loads_[end.index];
        load.free = std::max(0.0, load.free - min_rate * each->weight);
        load.weight = --load.count == 0 ? 0 : load.weight - each->weight;
      }
      return true;
    });
  }
}

}  // namespace paceline::sim
