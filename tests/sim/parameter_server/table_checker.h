#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/core/io.h"
#include "paceline/parameter_server/push/trainer.h"
#include "paceline/sim/topology.h"

namespace paceline::sim {

// Checks invariant 21, and does the row arithmetic of the UpdateChecker. It decodes no section of
// rows. It takes gradients from the trainers and weights from the oracle, so a bug anywhere between
// these two shows. For a model without tables it does nothing.
class TableChecker {
 public:
  explicit TableChecker(std::vector<Tensor> tensors);
  std::uint64_t dense_count() const { return dense_count_; }

  // ---- workers
  // The result keeps its own copy of the tables, as a script does. This checker must outlive it.
  std::unique_ptr<parameter_server::Trainer> watch(
      Pid worker, std::unique_ptr<parameter_server::Trainer> trainer);
  std::string computes(Pid worker, const core::Compute& compute);
  std::string computed(Pid worker);
  // Returns true if the worker has asked for its rows again since the last call.
  bool has_missed_base(Pid worker) {
    return std::exchange(workers_.at(worker).has_missed_base, false);
  }
  std::string see_output(Pid pid, const core::Output& output);

  // ---- the oracle
  // `shard` has the oracle's values at the version of `head`, from place `begin` of the model on.
  void served(const protocol::Parameters& head, std::uint64_t begin, std::span<const float> shard);
  // Adds the rows of a push to the flat vector `sum`, and marks their values in `moves`.
  void add(const PushId& push, float factor, std::span<float> sum, std::vector<bool>& moves) const;
  // Returns the source's gradient as a flat vector, or nothing if the source fails.
  std::vector<float> gradient(core::GradientSource& source, std::vector<std::uint64_t> samples,
                              std::span<const float> parameters) const;

  // Counts how often the run has taken each path of the tables' protocol.
  const std::map<std::string, std::uint64_t>& paths() const { return paths_; }

 private:
  class WatchedTrainer;
  using RowSums = std::map<std::uint64_t, float>;  // By place, from the first table on.
  struct Worker {
    std::vector<float> given;        // The tables at the start of its last step.
    std::vector<float> copy;         // The trainer's copy, which follows only Table::changed.
    std::optional<Version> version;  // Of `given`, unless its shards have different ones.
    RowSums gradient;
    bool has_missed_base = false;
  };
  struct Served {
    std::uint64_t first = 0;  // Place from the first table on.
    std::vector<float> values;
  };
  std::string see_send(Pid pid, const core::Send& send);

  std::vector<Tensor> tensors_;
  std::uint64_t dense_count_;
  std::map<Pid, Worker> workers_;
  std::map<PushId, RowSums> pushes_;
  std::map<std::pair<std::uint64_t, Version>, Served> served_;  // By the server's process.
  std::map<std::pair<Pid, NodeId>, PushId> last_pulls_;         // By server and worker.
  std::map<std::string, std::uint64_t> paths_;
};

}  // namespace paceline::sim
