#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/core/lockstep/exchange/exchange.h"

// A gradient code cuts a step's window into partitions, and gives each partition to several
// workers. A worker makes one pass for each of its partitions, and then sends one code word. The
// first words that suffice give the mean (docs/explanation/gradient-codes.md).
namespace paceline::core::lockstep {

// Index of the one Bucket that carries a code word.
inline constexpr std::uint32_t kCodeWord = 0xFFFFFFFF;

// Fails if scripts cannot train with `spec`, whatever the number of workers. If the code exists for
// no number, the error is the one for `workers`.
Status check_code(std::string_view spec, std::uint32_t workers);

struct CodeChoice {
  protocol::Coding coding = {};  // `spec` is empty for a single worker, which has no code.
  std::uint32_t offered = 0;     // Number of available workers. The code may use fewer.
  std::uint32_t partitions = 1;
  std::vector<std::uint64_t> loads = {1};  // Number of partitions of each slot.
  std::string reason = {};                 // Which code the run has, and why.
  std::uint32_t stragglers = 0;            // Workers that a step can do without.
};

// Returns the user's code if it exists for `workers` and has at most `most_partitions` partitions.
// Otherwise it returns the nearest exact code, for fewer workers if need be. `spec` has passed
// check_code().
CodeChoice choose_code(std::string_view spec, std::uint32_t workers, std::uint64_t most_partitions,
                       std::uint64_t seed);

// A Reducer turns the code words of one exchange into the buckets of the mean.
class Reducer {
 public:
  struct Result {
    double weight = 0;       // The sum of the weights in the mean.
    bool is_failed = false;  // No mean can be found, because too many workers are lost.
  };
  using Means = std::vector<std::pair<std::uint32_t, Payload>>;  // by the index of the bucket

  virtual ~Reducer() = default;
  // False: the bucket does not fit, so its sender is broken.
  virtual bool take(WorkerId worker, const protocol::Bucket& bucket, const Payload& payload) = 0;
  // The worker sends nothing more.
  virtual void drop(WorkerId worker) = 0;
  // Adds the buckets that are new or have changed to `means`. It returns null until all are final.
  virtual std::optional<Result> advance(Means& means, Outbox& out) = 0;
};

// One code for one script's vector. Its encoders and reducers may outlive it.
class ScriptCode {
 public:
  static Result<ScriptCode> make(const protocol::Coding& coding, std::span<const Tensor> tensors);

  const protocol::Coding& coding() const;
  std::uint32_t partitions() const;
  // Returns the partitions of a slot (< coding().workers), in the order of the worker's passes.
  std::span<const std::uint32_t> partitions_of(std::uint32_t slot) const;

  bool fits(const protocol::Assign& round) const;  // Its slot and parts are this code's.

  // The round must fit. The pool must outlive the results.
  std::unique_ptr<Encoder> encoder(const protocol::Assign& round, std::uint32_t exchange,
                                   BufferPool& pool) const;
  // `workers` has the worker of each slot. In the mean, a tensor's float in the header is 1 if it
  // was not 0 in some partition with a weight. Otherwise it is 0.
  std::unique_ptr<Reducer> reducer(const protocol::Assign& round, std::span<const WorkerId> workers,
                                   BufferPool& pool) const;

  struct State;

 private:
  explicit ScriptCode(std::shared_ptr<State> state) : state_(std::move(state)) {}

  std::shared_ptr<State> state_;
};

}  // namespace paceline::core::lockstep
