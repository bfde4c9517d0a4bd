#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <span>
#include <vector>

#include "paceline/lockstep/exchange/delta.h"

namespace paceline::lockstep {

struct MergeBucket {
  BucketFormat format;
  std::vector<Summand> mean;
};

// What a script does with its weights x and its base z. It may read a copy of the task, and write
// to `out`, while the worker goes on.
struct MergeTask {
  enum class Kind : std::uint8_t {
    AdoptOrigin,  // z = x, and the script gives a hash of z.
    Adopt,        // z = x
    Merge,        // As in sparse::Merge.
    MoveBase,     // The same without x.
    LoadBase,     // x = z
  };
  struct Term {
    std::shared_ptr<const Delta> delta;
    float to_base = 0;
    float to_weights = 0;
  };
  Kind kind = Kind::Merge;
  std::vector<Term> terms = {};
  std::shared_ptr<DeltaWriter> out = {};
};

// Directs one script's continuous merging (ADR 22), a relative of CocktailSGD (Wang et al. 2023).
// All scripts keep the same weights z, the base, beside their own weights x.
//
//   the worker sends s = compress(x - z), and its script goes on
//   the mean m comes back: z += m and x += m - s, in the pass that makes the next message
//
// What compression drops stays in x - z. If the script has not gone on, it gets z itself, and the
// unsent change waits here for its next step. So all workers reach a barrier with one model.
//
// Invariants: (1) once all tasks are done, two bases with the same id are equal; (2) the missed
// means that wait for the script take no more memory than about a copy of the model.
class Merger {
 public:
  Merger(const Layout& layout, BufferPool& pool) : layout_(layout), pool_(pool) {}

  // Says how much of the workers' changes the last merge has left unsent.
  enum class Residual : std::uint8_t {
    Flushed,  // As little as the link allows.
    Pending,
    FlushWanted,  // Some workers have sent a final message, and the others should follow.
  };
  Residual residual = Residual::Flushed;
  double base_norm = 0;  // The script gives it with each task.

  std::uint64_t id() const { return id_; }  // 0 without a base.
  void reset(std::uint64_t id = 0);         // The script has another base now, or none.

  // ---- These queue tasks.
  void adopt(std::uint64_t id);  // With 0 the id is the script's hash.
  // `sent` is null if the mean lacks this worker's message.
  void apply(std::span<const MergeBucket> buckets, std::shared_ptr<const Delta> sent,
             std::uint64_t id);
  // Returns false if it does not fit.
  bool take(const protocol::Merged& merged, const Payload& mean);
  std::shared_ptr<DeltaWriter> encode(const Layout& sliced, Encoding encoding);
  void load_base(bool keeps_unsent);
  bool return_unsent();  // Returns false if there is none.

  bool has_tasks() const { return !tasks_.empty(); }
  const MergeTask& task() const { return tasks_.front(); }
  void end_task(std::uint64_t hash);

 private:
  MergeTask& last_pass();

  const Layout& layout_;
  BufferPool& pool_;
  std::uint64_t id_ = 0;
  std::deque<MergeTask> tasks_;
  std::shared_ptr<const Delta> unsent_;
  std::vector<MergeBucket> missed_;  // The beginning of a mean.
  std::size_t missed_bytes_ = 0;     // since the queue was empty
};

}  // namespace paceline::lockstep
