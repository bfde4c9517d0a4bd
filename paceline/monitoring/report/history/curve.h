#pragma once

#include <cstddef>
#include <vector>

#include "paceline/monitoring/report/frame.h"

namespace paceline::monitoring {

// A Curve keeps one metric of a whole run in a bounded number of entries. When it is full, it
// replaces neighbours by their weighted mean, so that no entry covers much more time or many more
// points than the others.
class Curve {
 public:
  static constexpr std::size_t kMaxEntries = 512;

  // `seconds` must be finite. A time before the last point counts as that point's time.
  void add(double seconds, double step, double value, double weight);

  // Returns the lists `seconds`, `steps`, `values` and, for from_json(), `counts`.
  Json to_json() const;
  // Anybody may have written `json`. This skips damaged entries.
  static Curve from_json(const Json& json);

 private:
  // An entry without points stands for a silence.
  struct Entry {
    double begin = 0;  // seconds
    double end = 0;
    double count = 0;    // Number of points.
    double seconds = 0;  // Mean over the points, like `step`.
    double step = 0;
    double weight = 0;  // Only finite values count for the weight and the mean value.
    double value = 0;

    void absorb(const Entry& next);
  };

  bool fit_together(const Entry& entry, const Entry& next) const;
  void append(const Entry& entry);
  void thin_out();

  std::vector<Entry> entries_;
  double count_ = 0;        // Number of points received.
  double last_step_ = 0;    // Step of the newest point.
  double last_pause_ = 0;   // Seconds between the two newest points.
  double max_count_ = 1;    // Most points in one entry.
  double max_seconds_ = 0;  // Most time that one entry covers.
};

}  // namespace paceline::monitoring
