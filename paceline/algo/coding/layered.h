#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/products.h"
#include "paceline/algo/coding/ranks.h"
#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

namespace paceline::coding {

struct LowRankOptions;

// Describes what a worker sends of a shard (consecutive whole tensors) in one round of a low-rank
// layer code. For each tensor it sends the numbers of the sketch that `to` has and `from` lacks.
// The first round begins with the unsketched tensors (`to` is empty), in full and as one segment.
// It ends with the probes of the sketched tensors. The worker encodes each segment separately.
struct Round {
  std::vector<Ranks> from;  // [tensors]
  std::vector<Ranks> to;    // [tensors]
  bool is_first = true;
  bool operator==(const Round&) const = default;
};

// Returns the sizes of a round's segments before encoding. Fails with Code::InvalidArgument if the
// round's ranks do not fit these tensors.
Result<std::vector<std::size_t>> segments_of(std::span<const TensorShape> tensors,
                                             const Round& round);
// Returns the number of floats in an encoded round. `components` is the code's m.
std::size_t payload_floats(std::span<const std::size_t> segments, std::uint32_t components);

// Locates a shard in the model. Each process draws the mixings and probes of each tensor and
// version from the job's seed. So they agree everywhere and do not depend on the data.
struct LayeredShard {
  std::vector<TensorShape> tensors;
  std::uint64_t first = 0;  // index of the first tensor in the model
  std::uint64_t seed = 0;
};

// A worker uses a Sketcher to make the payloads of one shard.
class Sketcher {
 public:
  explicit Sketcher(LayeredShard shard);
  ~Sketcher();
  Sketcher(Sketcher&&) noexcept;

  // Draws the mixings for all rounds of `version`. `ranks` are the ranks of its first round.
  void begin(Version version, std::span<const Ranks> ranks);
  // Returns a hash of the mixings, or 0 if nothing is sketched.
  std::uint64_t mixing() const;
  // Returns whether this version's first round sketched every tensor that `round` raises.
  bool can_encode(const Round& round) const;
  // `partitions` are the shard's gradients, and an empty one counts as zeros. `weights` and
  // `components` are as in GradientCode::encoding_of(). `round` belongs to this version and must be
  // valid for segments_of(). `payload` has the size that payload_floats() returns.
  void encode(const Round& round, std::span<const std::span<const float>> partitions,
              std::span<const double> weights, std::uint32_t components, std::span<float> payload);

 private:
  struct State;
  std::unique_ptr<State> state_;
};

// A server uses a LayeredDecoder to decode the sum over all partitions. Each round may have
// different survivors. The decoder also tracks the rank of each tensor from step to step.
class LayeredDecoder {
 public:
  // `code` must outlive the decoder.
  LayeredDecoder(const LowRankOptions& options, LayeredShard shard, GradientCode& code);
  ~LayeredDecoder();

  // Returns the ranks of a step's first round.
  const std::vector<Ranks>& ranks() const;
  std::size_t first_payload_floats() const;
  std::uint64_t mixing(Version version);

  // Drops an unfinished sum, and expects a first round with these ranks. A caller needs this only
  // if its workers were told their ranks before the last finish().
  void begin(std::vector<Ranks> ranks);
  // Takes the first round of a version, or the round that missing() names. payloads[i] is the whole
  // payload of survivors[i]. Fails if the survivors are not a decodable set.
  Status take(Version version, Survivors survivors,
              std::span<const std::span<const float>> payloads);
  // Returns whether all rounds that this version needs have arrived.
  bool has_sum() const;
  // Returns the round that an unfinished sum still needs, or null. A step has at most kRounds
  // rounds. Round number kRounds sends the remaining tensors in full.
  const Round* missing() const;
  std::size_t missing_payload_floats() const;
  // finish() computes the sum block by block, and calls take(index of the first number in the
  // shard, numbers) for each block. `take` may change the numbers. This ends the step, so ranks()
  // then returns the ranks of the next step. With `products`, a matrix goes there instead if its
  // factors are smaller.
  using Take = std::function<void(std::size_t first, std::span<float> sum)>;
  void finish(const Take& take, std::vector<Product>* products = nullptr);
  static constexpr std::uint32_t kRounds = 4;

 private:
  struct State;
  std::unique_ptr<State> state_;
};

}  // namespace paceline::coding
