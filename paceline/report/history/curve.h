#pragma once

#include <cstddef>
#include <vector>

#include "paceline/report/frame.h"

namespace paceline::report {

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
    double count = 0;    // It has so many points,
    double seconds = 0;  // and these are their means.
    double step = 0;
    double weight = 0;  // Only finite values count for the weight and the mean value.
    double value = 0;

    void absorb(const Entry& next);
  };

  bool fit_together(const Entry& entry, const Entry& next) const;
  void append(const Entry& entry);
  void thin_out();

  std::vector<Entry> entries_;
  double count_ = 0;        // The curve has got so many points.
  double last_step_ = 0;    // The newest point has this step,
  double last_pause_ = 0;   // and came so many seconds after the one before.
  double max_count_ = 1;    // One entry may have so many points,
  double max_seconds_ = 0;  // and cover so much time.
};

}  // namespace paceline::report
