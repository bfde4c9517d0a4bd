#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/protocol/messages.h"

// If each worker had a fixed range of the data, a fast worker would run out early, and a dead
// worker's samples would never be trained. So workers lease samples from one stream as they go (ADR
// 8). A lease whose push does not count comes back, and goes out again. Each decision carries the
// settled ranges, so a new coordinator can rebuild the ledger from the servers.
namespace paceline::parameter_server {

// A batch is a range of positions of the run's stream (sample_order.h) that are computed together.
struct Batch {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  std::uint64_t planned = 0;       // Samples planned for its superstep.
  std::uint64_t superstep = 0;     // Number of its superstep.
  std::optional<WorkerId> failed;  // A worker that could not compute the batch.
  bool operator==(const Batch&) const = default;
};

// A run without a budget stops at the end of each epoch until all samples so far are applied. So
// all workers have the same model there.
struct Epochs {
  std::uint64_t size = 0;  // Samples in an epoch, or 0 if the run has a budget.
  std::uint64_t last = 0;  // Position at which the run also stops. 0: nobody has named one.
  // Samples of the first epoch that a script has trained before its own checkpoint.
  std::uint64_t offset = 0;

  // Returns how many samples of its epoch come before that position.
  std::uint64_t index_of(std::uint64_t position) const { return (offset + position) % size; }
};

// The ledger knows whether each sample of the run's stream is free, leased, applied or skipped
// (invariant 6).
//
// Invariants:
//   (1) a sample is in one lease at most, and ends applied or skipped, once;
//   (2) what came back is given out before anything new, the lowest first;
//   (3) a batch on which a worker failed goes to another one, if there is one; the second failure
//       skips it.
//
// Supersteps: each batch remembers the planned size M of its superstep (Strategy::planned_size).
// An update of m samples moves the model by m/M of a full step. A superstep begins when the one
// before is leased, and whenever begin_superstep() says so.
class Ledger {
 public:
  explicit Ledger(std::uint64_t samples) : samples_(samples) {}

  // Leases at most `size` consecutive samples. A new superstep gets the planned size `whole`.
  // `others` says whether another worker could take a batch on which `worker` has failed.
  std::optional<Batch> lease(WorkerId worker, std::uint64_t size, std::uint64_t whole, bool others);
  // Returns the consecutive samples from which lease() would take. The count may be 0.
  Batch peek(WorkerId worker, bool others) const;
  // Returns the longest runs of free samples within the range, in order. A run has the mark of any
  // worker that has failed on some of it.
  std::vector<Batch> free_between(std::uint64_t begin, std::uint64_t end) const;
  // Leases these free samples, for a superstep of the planned size `whole`.
  Batch lease(protocol::Range samples, std::uint64_t whole);
  void skip(protocol::Range samples);  // No worker will train these free samples.
  std::uint64_t free_count() const { return samples_ - next_ + returned_count_; }
  bool has_free() const { return next_ < samples_ || !returned_.empty(); }
  bool has_returned() const { return !returned_.empty(); }
  bool has_free_for(WorkerId worker, bool others) const;
  void begin_superstep() { plan_left_ = 0, ++superstep_; }

  // Adds the samples up to the next stop.
  void extend(const Epochs& epochs);
  bool is_at_stop(const Epochs& epochs) const;  // Exactly the samples before a stop are settled.

  // Every lease ends with one of the next three calls. give_back() frees the batch for another
  // worker, because its push will never be applied.
  void give_back(const Batch& batch);
  // The batch is in the model.
  void applied(const Batch& batch);
  // The worker could not compute the batch. Returns true if this second failure skips the batch.
  bool failed(const Batch& batch, WorkerId worker);

  // Returns what is applied or skipped. A run that goes on from there trains all other samples.
  protocol::RunProgress progress(const protocol::PolicyState& policy) const;
  // The ledger must be new. Its budget has counted units of `unit` positions so far.
  void restore(const protocol::RunProgress& progress, const Epochs& epochs, std::uint64_t unit = 1);
  // Leases the samples that a worker got from an earlier coordinator. If some are not free, it
  // returns false and changes nothing.
  bool lease_these(const std::vector<protocol::Range>& ranges);
  // Begins a superstep that has all samples which are leased. Returns an empty batch of it.
  Batch plan_with_the_leased(std::uint64_t whole);

  std::uint64_t samples() const { return samples_; }
  std::uint64_t applied_count() const { return applied_; }
  std::uint64_t leased_count() const { return leased_; }
  std::uint64_t skipped_count() const { return skipped_; }
  // People count samples or a script's batches. Only applied_units() rounds down.
  std::uint64_t unit() const { return unit_; }
  std::uint64_t in_units(std::uint64_t count) const { return (count + unit_ - 1) / unit_; }
  std::uint64_t applied_units() const { return applied_ / unit_; }

  // A sample is open until it is applied or skipped.
  std::uint64_t first_open() const;
  std::uint64_t open_before(std::uint64_t end) const;
  bool is_settled(const Batch& batch) const;  // None of its samples is open.
  bool is_done() const { return applied_ + skipped_ == samples_; }

 private:
  using Returned = std::map<std::uint64_t, Batch>;  // by first position
  Returned::const_iterator returned_for(WorkerId worker, bool others) const;
  bool take_out(protocol::Range range);
  void end_lease(const Batch& batch);
  void put_back(const Batch& batch);
  void settle(std::uint64_t begin, std::uint64_t count);

  std::uint64_t samples_;
  std::uint64_t unit_ = 1;
  std::uint64_t next_ = 0;  // First sample that was never leased.
  Returned returned_;
  std::uint64_t returned_count_ = 0;  // samples
  // The ranges are sorted and do not touch. Each decision copies them all, so they are not a tree.
  std::vector<protocol::Range> settled_;
  std::uint64_t leased_ = 0;
  std::uint64_t applied_ = 0;
  std::uint64_t skipped_ = 0;
  std::uint64_t superstep_ = 0;
  std::uint64_t planned_ = 0;    // Samples of the current superstep.
  std::uint64_t plan_left_ = 0;  // Part of planned_ that is not leased yet.
};

}  // namespace paceline::parameter_server
