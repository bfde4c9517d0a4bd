#pragma once

#include <cstdint>
#include <deque>
#include <map>

#include "paceline/core/lockstep/exchange/exchange.h"

namespace paceline::core::lockstep {

// Keeps the means of the last merges. With them the coordinator moves the base (merger.h) of a
// worker that has missed these merges, even while its script stalls. That worker then needs no
// copy of the weights.
//
// Invariant: each entry leads to the base from which the next one starts.
class MergeLog {
 public:
  explicit MergeLog(double vector_bytes);

  // A round has moved the base `from` by these means.
  void append(std::uint64_t from, const protocol::Assign& round, const Layout& layout,
              const std::map<std::uint32_t, Payload>& means);
  void clear();
  std::uint64_t last_step() const { return last_step_; }  // of the last merge

  bool leads(std::uint64_t from, std::uint64_t to) const;
  // Sends all means that follow the worker's base, and returns the base that it then has.
  std::uint64_t feed(WorkerId worker, std::uint64_t base, Outbox& out) const;

 private:
  struct Entry {
    protocol::Merged head;
    Payload mean;
  };
  std::deque<Entry>::const_iterator find(std::uint64_t from) const;

  std::size_t capacity_;  // bytes, without the last merge
  std::size_t size_ = 0;
  std::uint64_t last_step_ = 0;
  std::deque<Entry> entries_;
};

}  // namespace paceline::core::lockstep
