#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <set>
#include <utility>

#include "paceline/lockstep/exchange/exchange.h"

namespace paceline::lockstep {

// Keeps the means of the last merges. With them the coordinator moves the base (merger.h) of a
// worker that has missed these merges, even while its script stalls. That worker then needs no
// copy of the weights.
//
// Invariant: the log has whole merges, and each leads to the base from which the next one starts.
class MergeLog {
 public:
  explicit MergeLog(double vector_bytes);

  // A round has moved the base `from` by these means.
  void append(std::uint64_t from, const protocol::Assign& round, const Layout& layout,
              const std::map<std::uint32_t, Payload>& means);
  void clear();
  std::uint64_t last_step() const { return last_step_; }  // of the last merge

  bool leads(std::uint64_t from, std::uint64_t to) const;
  std::size_t missed_bytes(WorkerId worker) const;  // of the merges that follow its base
  // Sends the merges after the worker's base until they have `bytes`. Returns false if more remain.
  bool feed(WorkerId worker, core::Outbox& out, std::size_t bytes = SIZE_MAX);
  // The merges from these bases on stay, until they are as large as a copy.
  void pin(std::set<std::uint64_t> bases) { pinned_ = std::move(bases); }
  // Returns the id of the worker's base once it has all that was sent to it, or 0.
  std::uint64_t base_of(WorkerId worker) const {
    return bases_.contains(worker) ? bases_.at(worker) : 0;
  }
  void set_base(WorkerId worker, std::uint64_t base) { bases_[worker] = base; }
  void take(WorkerId worker, const protocol::Report& report);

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
  std::map<WorkerId, std::uint64_t> bases_;
  std::set<std::uint64_t> pinned_;
};

}  // namespace paceline::lockstep
