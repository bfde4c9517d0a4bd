#pragma once

#include <cstdint>
#include <string>

#include "paceline/base/result.h"

namespace paceline::core {

// How the parameter server divides the batches of a script. The batch of step s has the positions
// from s * positions on in the run's stream. C++ workers and whole batches have one position.
struct BatchSplit {
  std::uint64_t positions = 1;
  std::uint64_t min_part = 1;  // Minimum number of positions in a part.
  bool may_count = false;      // The script's loop may stop by its own count of iterations.

  // Reads protocol::Join::start. Checkpoints and statistics have that text too.
  static BatchSplit of(const std::string& start);

  bool is_split() const { return positions > 1; }
  std::uint64_t parts(std::uint64_t workers) const;  // Fewer than `workers` in a small batch.
  // Returns the size of the part that begins at `begin`, where `free` positions follow each other.
  // The part ends where an equal division would end one, and leaves no rest below `min_part`.
  std::uint64_t part_size(std::uint64_t begin, std::uint64_t free, std::uint64_t workers) const;
  // Returns the size of a code's partitions. The last ones may be smaller, or empty.
  std::uint64_t partition_size(std::uint64_t partitions) const;
  Status fits(const BatchSplit& run) const;
};

}  // namespace paceline::core
