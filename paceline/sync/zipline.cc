#include "paceline/sync/zipline.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>
#include <type_traits>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::sync {
namespace {

template <typename Row>
auto solve(std::span<const Row> rows) {
  using T = std::remove_cvref_t<decltype(rows[0][0])>;
  PACELINE_CHECK(!rows.empty(), "zipline: at least one row");
  std::vector<T> ends;  // [n] current end of each row
  for (const Row& row : rows) {
    PACELINE_CHECK(row.size() > 0, "zipline: no row is empty");
    ends.push_back(row[0]);
  }
  // Sort by first end. Equal workers then all advance in one pass, because each one moves the
  // barrier for the next.
  std::vector<std::size_t> order(rows.size());
  std::iota(order.begin(), order.end(), std::size_t{0});
  std::ranges::sort(order, {}, [&](std::size_t p) { return ends[p]; });
  T barrier = std::ranges::max(ends);
  std::vector<std::uint32_t> steps(rows.size(), 1);  // [n] steps up to the current end
  Superstep<T> best;
  while (true) {
    // Each row advances to its latest end that is not after the barrier. This gives the narrowest
    // window for this barrier.
    best = {.barrier = barrier};
    for (std::size_t p = 0; p < rows.size(); ++p) {
      while (steps[p] < rows[p].size() && rows[p][steps[p]] <= barrier) {
        ends[p] = rows[p][steps[p]++];
      }
      best.wait = std::max(best.wait, barrier - ends[p]);
      best.total_wait += barrier - ends[p];
    }
    best.index = steps;
    // A better window has no end that lies best.wait or more before its barrier. So each row with
    // such an end goes on to its next one, which may move the barrier, until none is left.
    for (bool has_moved = true; has_moved;) {
      has_moved = false;
      for (const std::size_t p : order) {
        if (barrier - ends[p] < best.wait) continue;
        if (steps[p] == rows[p].size()) return best;
        ends[p] = rows[p][steps[p]++];
        barrier = std::max(barrier, ends[p]);
        has_moved = true;
      }
    }
  }
}

constexpr std::string_view kBlanks = " \t";

Result<std::vector<double>> parse_row(std::string_view line) {
  std::vector<double> row;
  for (bool is_more = true; is_more;) {
    const std::string_view word = line.substr(0, line.find_first_of(", \t"));
    const bool has_plus = word.starts_with('+') && !word.starts_with("+-");
    const std::optional<double> value = parse_double(word.substr(has_plus ? 1 : 0));
    if (!value) {
      return invalid(cat("value ", row.size() + 1, " is ",
                         word.empty() ? "missing"
                                      : cat("'", word.substr(0, 40),
                                            "', which is not a number or is out of range")),
                     "give the times at which one worker's steps end");
    }
    row.push_back(*value);
    line.remove_prefix(word.size());
    line.remove_prefix(std::min(line.find_first_not_of(kBlanks), line.size()));
    is_more = !line.empty();
    if (!line.starts_with(',')) continue;
    line.remove_prefix(1);
    line.remove_prefix(std::min(line.find_first_not_of(kBlanks), line.size()));
  }
  if (Status ends = check_ends(std::span(&row, 1)); !ends) return fail(std::move(ends.error()));
  return row;
}

}  // namespace

Superstep<Time> zipline(std::span<const Progression> rows) { return solve(rows); }
Superstep<double> zipline(std::span<const std::vector<double>> rows) { return solve(rows); }

Status check_ends(std::span<const std::vector<double>> rows) {
  if (rows.empty()) {
    return invalid("no rows", "give one row of predicted end times per worker");
  }
  for (std::size_t r = 0; r < rows.size(); ++r) {
    const std::vector<double>& row = rows[r];
    const auto wrong = [&](std::string what) {
      return invalid(std::move(what),
                     "give the times at which one worker's steps end: at least 0, and rising",
                     cat("row ", r + 1));
    };
    if (row.empty()) return wrong("this row is empty");
    for (std::size_t c = 0; c < row.size(); ++c) {
      const bool rises = c == 0 || row[c] > row[c - 1];
      if (std::isfinite(row[c]) && row[c] >= 0 && rises) continue;
      return wrong(cat("value ", c + 1, " is ", row[c],
                       !std::isfinite(row[c]) ? ", not finite"
                       : row[c] < 0           ? ", less than 0"
                                    : cat(", not above the one before it, ", row[c - 1])));
    }
  }
  return {};
}

Result<std::vector<std::vector<double>>> parse_end_times(std::string_view text,
                                                         const std::string& file) {
  constexpr std::string_view kByteOrderMark = "\xEF\xBB\xBF";
  if (text.starts_with(kByteOrderMark)) text.remove_prefix(kByteOrderMark.size());
  text = text.substr(0, text.find_last_not_of(" \t\r\n") + 1);
  if (text.empty()) {
    return invalid("there is no row in it",
                   "give one row per worker, the ends of its steps, rising", file);
  }
  std::vector<std::vector<double>> matrix;
  for (const std::string_view line : split(text, '\n')) {
    Result<std::vector<double>> row = parse_row(trim(line));
    if (!row) {
      row.error().where = cat(file, ":", matrix.size() + 1);
      return fail(std::move(row.error()));
    }
    matrix.push_back(*std::move(row));
  }
  return matrix;
}

}  // namespace paceline::sync
