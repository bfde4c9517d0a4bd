#pragma once

#include <cstdint>
#include <functional>
#include <utility>

#include "paceline/cluster/io.h"

namespace paceline::sim {

// Counts the iterations of a script's loop, and tells its agent whether the count is right, as
// python/paceline/_step/succession.py does. A loop that does not count tells nothing.
class LoopCounter {
 public:
  LoopCounter() = default;
  LoopCounter(const cluster::Spawn& spawn, std::function<void(cluster::Event)> say)
      : say_(std::move(say)),
        is_chosen_(spawn.is_main),
        leads_(spawn.is_main && !spawn.is_late),
        is_successor_(!leads_) {}

  void set_main(bool is_main) {
    is_chosen_ = is_main;
    leads_ &= is_main;
    is_successor_ = true;
  }

  // The run has this step for the script, or the script's loop ends before it.
  void reach(std::uint64_t step) {
    leads_ &= !(is_successor_ && step > iterations_);
    if (step != iterations_ && !leads_) tell(cluster::LoopCount::Wrong);
    leads_ |= is_chosen_ && !is_wrong();
  }
  void iterate() {
    if (!is_wrong() && iterations_ > 0) tell(cluster::LoopCount::Right);
    ++iterations_;
  }

  std::uint64_t iterations() const { return iterations_; }
  bool is_right() const { return told_ == cluster::LoopCount::Right; }
  bool is_wrong() const { return told_ == cluster::LoopCount::Wrong; }
  // The script trains nothing until another worker is the main one.
  bool must_wait() const { return is_chosen_ && is_wrong(); }
  bool has_succeeded() const { return say_ && leads_ && is_successor_; }

 private:
  void tell(cluster::LoopCount count) {
    if (say_ && std::exchange(told_, count) != count)
      say_(cluster::LoopCounted{count == cluster::LoopCount::Right});
  }

  std::function<void(cluster::Event)> say_;
  bool is_chosen_ = false;  // The agent calls it the main script.
  bool leads_ = false;      // It has begun to work as the main script.
  bool is_successor_ = false;
  std::uint64_t iterations_ = 0;
  cluster::LoopCount told_ = cluster::LoopCount::Unknown;
};

}  // namespace paceline::sim
