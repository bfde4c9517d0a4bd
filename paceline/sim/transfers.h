#pragma once

#include <cstdint>
#include <functional>
#include <vector>

#include "paceline/sim/world.h"

namespace paceline::sim {

// Transfers share the bandwidth of the processes at both ends, max-min fair by weight. No transfer
// can get more without taking from one that has as little or less for its weight.
//
// Source: Bertsekas and Gallager, "Data Networks", 1992, section 6.5.2 (progressive filling).
//
// Cost, each time that transfers begin or end: O(transfers + ends) for each bottleneck.
class Transfers {
 public:
  using Id = std::uint64_t;  // Ids start at 1.
  // An End is one direction of a process's connection to the network.
  struct End {
    std::uint32_t index = 0;  // Index into a vector, so it must be small.
    double rate = 0;          // bytes per second; 0: no limit
  };

  explicit Transfers(World& world) : world_(world) {}

  // Twice the weight gets twice the share. `done` runs when the last byte has arrived. Transfers
  // that end together call it in the order in which they began.
  Id begin(End from, End to, double bytes, double weight, std::function<void()> done);
  void cancel(Id id);  // Ignores a finished transfer.

 private:
  struct Transfer {
    Id id = 0;
    End ends[2];
    double left = 0;  // bytes
    double weight = 1;
    double rate = 0;  // bytes per second
    std::function<void()> done;
  };
  struct Load {
    double free = 0;          // Remaining rate.
    std::uint32_t count = 0;  // Transfers without a rate yet.
    double weight = 0;        // Total weight of those transfers.
  };

  void settle_soon();
  void settle();
  void advance();
  void share();

  World& world_;
  std::vector<Transfer> transfers_;  // Sorted by id.
  std::vector<Load> loads_;          // By End::index.
  Time since_{};                     // Time of the last change of the rates.
  Id last_ = 0;
  std::uint64_t plan_ = 0;  // Older planned events are ignored.
  bool is_settling_ = false;
};

}  // namespace paceline::sim
