#pragma once

#include <algorithm>
#include <cstdint>
#include <utility>

#include "paceline/core/io.h"

namespace paceline::parameter_server {

// Times a worker's pull. The shards may share the link or follow each other, so the time lasts from
// the first byte of any shard to the last one.
class PullTimer {
 public:
  void add(Time now, const core::Received& shard) {
    if (shard.arrival == Duration::zero()) return;
    begin_ = std::min(begin_, now - shard.arrival);
    arrival_.bytes += size_of(shard.payload);
    arrival_.nanoseconds = static_cast<std::uint64_t>((now - begin_).count());
  }
  // Returns the shards since the last call.
  protocol::Arrival take() { return std::exchange(*this, {}).arrival_; }

 private:
  Time begin_ = Time::max();
  protocol::Arrival arrival_;
};

}  // namespace paceline::parameter_server
