#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/time.h"

// A barrier at an arbitrary time finds most workers in the middle of a step, and the others must
// wait for them. But at some times all workers end a step almost together. Trying every combination
// of R steps of n workers to find such a time would take R^n tries.
//
// ZipLine chooses the barrier of the next superstep. It gets the predicted end times of each
// worker's steps. It chooses one end for each worker, so that the first and the last chosen end lie
// as close together as possible. No worker waits longer than that distance.
//
// Source: Zhao et al., "Elastic Bulk Synchronous Parallel Model for Distributed Deep Learning",
// ICDM 2019, section IV (problem and proof of what is optimal).
// Deviation: the paper sorts all ends and scans them. Here each better barrier rules out all ends
// that lie too long before it, so whole rows move on at once, without sorting.
//
// Invariants:
//   (1) `wait` is minimal. Among several barriers with that wait, ZipLine chooses the earliest;
//   (2) index[p] is the latest end of worker p that is not after the barrier.
// Cost for n workers with R ends each: about O(n R); with nearly equal workers up to O(n^2 R) (14
// ms for 1,000 workers with 150 ends). Memory beyond the input: O(n).
namespace paceline::sync {

// Describes the `count` step ends of one worker: first, first + interval, ...
struct Progression {
  Time first{};
  Duration interval{};  // >= 1 ns
  std::uint32_t count = 0;

  std::size_t size() const { return count; }
  Time operator[](std::size_t i) const { return first + static_cast<std::int64_t>(i) * interval; }
};

template <typename T>
struct Superstep {
  T barrier{};                       // when the last worker arrives
  T wait{};                          // of the worker that arrives first
  T total_wait{};                    // of all workers together
  std::vector<std::uint32_t> index;  // [n] steps to make, from 1

  bool operator==(const Superstep&) const = default;
};

// Needs at least one row. No row may be empty, and each row's last end must fit in Time.
Superstep<Time> zipline(std::span<const Progression> rows);
// `rows` must pass check_ends().
Superstep<double> zipline(std::span<const std::vector<double>> rows);

// Checks that there is at least one row, that no row is empty, and that the ends are finite, at
// least 0 and strictly rising. The error names the row and the value, counting from 1.
Status check_ends(std::span<const std::vector<double>> rows);

// Reads such rows from text, in the format of the published ZipLine generators: one line per
// worker, with commas or blanks between the times. Errors name `file`, the line and the value.
Result<std::vector<std::vector<double>>> parse_end_times(std::string_view text,
                                                         const std::string& file);

}  // namespace paceline::sync
