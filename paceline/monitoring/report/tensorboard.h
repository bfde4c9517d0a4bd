#pragma once

#include <cstdint>
#include <set>
#include <string>

#include "paceline/monitoring/report/frame.h"

namespace paceline::monitoring {

// A TensorBoardWriter appends the points of frames to a new event file in `folder`. It makes both
// at the first point. No run depends on it: if a write fails, it loses that frame's points, leaves
// only whole records in the file, and tries again with the next frame.
class TensorBoardWriter {
 public:
  // The file never grows above `max_bytes`. Its first half holds every point, about five million by
  // default. Its second half holds one point a minute of each metric.
  explicit TensorBoardWriter(std::string folder, std::uint64_t max_bytes = 512U << 20U);

  void add(const Frame& frame);

 private:
  bool is_wanted(const std::string& name, double wall_time);
  void append(const std::string& records, double wall_time);

  std::string folder_;
  std::uint64_t max_bytes_;
  std::string path_;
  std::uint64_t size_ = 0;
  double minute_ = 0;
  std::set<std::string> names_in_minute_;
};

}  // namespace paceline::monitoring
