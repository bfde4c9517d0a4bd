#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/prepared/chained_rows.h"
#include "paceline/trainers/tabular/profile.h"

// A row of a time series resembles its neighbours, so random validation rows would flatter the
// model. The latest rows validate it instead.
namespace paceline::trainers {

// The times may rise or fall. They may also begin again now and then, as for each of many shops.
bool are_in_order(const NumberProfile& times);

// Finds the moment at which the validation rows begin. It needs a pass of its own over the table.
class TimeSplit {
 public:
  // The column at `position` has dates, or else numbers. With several `groups`, each file has its
  // own moment, because it is a partition and must keep some rows.
  TimeSplit(std::size_t position, bool has_dates, std::size_t groups);

  // Takes each row with a label. `row` counts all rows.
  void add(const ChainedRows& rows, std::uint64_t row);
  // Holds out a share of the rows, but no more than about `max_rows`.
  void finish(double share, std::optional<std::uint64_t> max_rows);

  Split split_of(const ChainedRows& rows, std::uint64_t row) const;

 private:
  using Moment = std::pair<double, std::uint64_t>;  // The row's number breaks a tie of times.

  struct Group {
    std::vector<Moment> sample;  // Uniform (Vitter 1985, algorithm R).
    std::uint64_t rows = 0;
    std::optional<Moment> first_held_out;
  };

  std::optional<Moment> moment_of(const ChainedRows& rows, std::uint64_t row) const;

  std::size_t position_;
  bool has_dates_;
  std::vector<Group> groups_;
  Rng rng_{1};
};

}  // namespace paceline::trainers
