#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <span>
#include <utility>
#include <vector>

#include "paceline/base/random.h"
#include "tests/sim/scenario.h"

namespace paceline::sim::lockstep {

// Emulates the all-reduces of torch.distributed. Like the real ones, it matches the calls of a
// group by their order alone, so a worker that is out of step gets a wrong sum.
class Collectives {
 public:
  using Done = std::function<void(const std::vector<double>& sum)>;  // Empty after a failure.

  // With the probability `faults`, a call hangs or fails, whatever becomes of the other workers'.
  Collectives(std::uint64_t seed, Ratio faults, Duration forming)
      : rng_(seed), faults_(faults), forming_(forming) {}

  // When the last member joins, all learn the time at which the group will be ready.
  void join(const protocol::Invitation& group, Time now, std::function<void(Time)> tell) {
    auto& members = joined_[group.id];
    members.push_back(std::move(tell));
    if (members.size() != group.size) return;
    ready_at_[group.id] = now + forming_;
    for (const auto& member : members) member(now + forming_);
  }
  Time ready_at(std::uint64_t group) const { return ready_at_.at(group); }
  std::size_t groups() const { return joined_.size(); }

  void all_reduce(const protocol::Invitation& group, std::span<const float> values, double weight,
                  Done done) {
    const std::pair key(group.id, calls_[{group.id, group.rank}]++);
    auto& [sum, waiting] = open_[key];
    sum.resize(values.size());
    for (std::size_t i = 0; weight > 0 && i < sum.size(); ++i) sum[i] += weight * values[i];
    waiting.push_back(std::move(done));
    if (waiting.size() < group.size) return;
    for (const Done& member : waiting) {
      if (!rng_.chance(faults_.of, faults_.in)) {
        member(sum);
      } else if (rng_.below(2) == 0) {
        member({});
      }
    }
    open_.erase(key);
  }

 private:
  using Key = std::pair<std::uint64_t, std::uint64_t>;  // A group, and a rank or a call's number.

  Rng rng_;
  Ratio faults_;
  Duration forming_;
  std::map<std::uint64_t, std::vector<std::function<void(Time)>>> joined_;
  std::map<std::uint64_t, Time> ready_at_;
  std::map<Key, std::uint64_t> calls_;
  std::map<Key, std::pair<std::vector<double>, std::vector<Done>>> open_;
};

}  // namespace paceline::sim::lockstep
