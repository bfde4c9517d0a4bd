#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/lockstep/exchange/exchange.h"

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

// The end of an exchange.
struct Reduced {
  double weight = 0;                  // The sum of the weights in the mean.
  bool is_failed = false;             // No mean can be found, because too many workers are lost.
  std::vector<Payload> decoded = {};  // Under a code, the buckets of the mean.
};

// One code for one script's vector.
class ScriptCode {
 public:
  // What the coordinator has from one worker.
  struct Slot {
    Payload word = {};
    bool is_lost = false;  // The worker sends nothing more.
  };

  static Result<ScriptCode> make(const protocol::Coding& coding, std::span<const Tensor> tensors);

  const protocol::Coding& coding() const { return coding_; }
  const coding::GradientCode& linear() const { return *linear_; }

  bool fits(const protocol::Assign& round) const;  // Its slot and parts are this code's.
  // The round must fit. The encoder may outlive the code, but not the pool.
  std::unique_ptr<Encoder> encoder(const protocol::Assign& round, std::uint32_t exchange,
                                   BufferPool& pool) const;

  std::size_t word_bytes(const protocol::Assign& round, std::uint32_t slot) const;
  // Returns null while a word that may still come is needed. Each word must have word_bytes(). In
  // the mean, a tensor's float in the header is 1 if it was not 0 in some partition with a weight.
  // Otherwise it is 0.
  std::optional<Reduced> decode(const protocol::Assign& round, std::span<const Slot> slots,
                                BufferPool& pool, Outbox& out);

 private:
  ScriptCode() = default;

  protocol::Coding coding_;
  std::unique_ptr<coding::GradientCode> linear_;
  std::vector<Tensor> tensors_;
  bool has_warned_ = false;  // The user knows that fingerprints differ.
};

}  // namespace paceline::core::lockstep
