#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <vector>

#include "paceline/base/ids.h"

namespace paceline {

// The table holds a T for each worker id, which starts as T{}. Ids below kDense index a vector,
// which grows to the highest id used. A larger id costs only one entry of a map.
template <typename T>
class WorkerTable {
 public:
  static constexpr std::uint32_t kDense = 1U << 20U;

  // The reference is valid until a caller uses a higher id.
  T& operator[](WorkerId worker) {
    if (worker.value >= kDense) return sparse_[worker];
    if (worker.value >= dense_.size()) dense_.resize(worker.value + std::size_t{1});
    return dense_[worker.value];
  }

  // Returns null for an id that was never used, unless the vector has already grown past it.
  const T* find(WorkerId worker) const {
    if (worker.value < dense_.size()) return &dense_[worker.value];
    const auto found = sparse_.find(worker);
    return found == sparse_.end() ? nullptr : &found->second;
  }
  T* find(WorkerId worker) {
    return const_cast<T*>(static_cast<const WorkerTable*>(this)->find(worker));
  }

  // Calls visit(T&) in the order of the ids, also for the unused entries of the vector.
  template <typename Visit>
  void for_each(Visit visit) {
    for (T& each : dense_) visit(each);
    for (auto& [worker, each] : sparse_) visit(each);
  }
  template <typename Visit>
  void for_each(Visit visit) const {
    for (const T& each : dense_) visit(each);
    for (const auto& [worker, each] : sparse_) visit(each);
  }

 private:
  std::vector<T> dense_;
  std::map<WorkerId, T> sparse_;
};

}  // namespace paceline
