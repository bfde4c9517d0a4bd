#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/ranks.h"
#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

namespace paceline::coding {

struct LowRankOptions;

// What travels of a shard, a run of whole parameter tensors, under a low-rank layer code, in one
// round: for each tensor the numbers of its sketch that from does not have and to has. In the first
// round the tensors that are not sketched (to: none) come first, in full and together, and the
// probes of those that are come last. Each of these segments is encoded on its own.
struct Round {
  std::vector<Ranks> from;  // [tensors]
  std::vector<Ranks> to;    // [tensors]
  bool is_first = true;
  bool operator==(const Round&) const = default;
};

// Numbers of a round's segments before they are encoded; Code::InvalidArgument if its ranks are not
// of these tensors.
Result<std::vector<std::size_t>> segments_of(std::span<const TensorShape> tensors,
                                             const Round& round);
// Floats of an encoded round, m the components of the code.
std::size_t payload_floats(std::span<const std::size_t> segments, std::uint32_t components);

// A shard's place: mixings and probes are drawn for each tensor and version from the job's seed, so
// that they agree wherever they are needed, and depend on no data.
struct LayeredShard {
  std::vector<TensorShape> tensors;
  std::uint64_t first = 0;  // of these among the model's
  std::uint64_t seed = 0;
};

// Worker's side: what is sent of one shard.
class Sketcher {
 public:
  explicit Sketcher(LayeredShard shard);
  ~Sketcher();
  Sketcher(Sketcher&&) noexcept;

  // Draws what the rounds of that version are mixed with; ranks: those of its first one.
  void begin(Version version, std::span<const Ranks> ranks);
  // Equal where the mixings are; 0 if nothing is sketched.
  std::uint64_t mixing() const;
  // Whether all that the round raises was sketched in that version's first one.
  bool can_encode(const Round& round) const;
  // partitions: gradients of the shard; one may be empty: zeros. weights, components: as
  // GradientCode::encoding_of(). round: one of segments_of(), of that version. payload: its
  // payload_floats().
  void encode(const Round& round, std::span<const std::span<const float>> partitions,
              std::span<const double> weights, std::uint32_t components, std::span<float> payload);

 private:
  struct State;
  std::unique_ptr<State> state_;
};

// Server's side: the sum over all partitions from the survivors' rounds, each from survivors of its
// own, and the rank of each tensor from step to step.
class LayeredDecoder {
 public:
  // code: outlives this.
  LayeredDecoder(const LowRankOptions& options, LayeredShard shard, GradientCode& code);
  ~LayeredDecoder();

  // Of a step's first round.
  const std::vector<Ranks>& ranks() const;
  std::size_t first_payload_floats() const;
  std::uint64_t mixing(Version version);

  // Takes in the first round of a version, or the one that missing() names. payloads[i]: whole, of
  // survivors[i]. Error: no decodable set.
  Status take(Version version, Survivors survivors,
              std::span<const std::span<const float>> payloads);
  // Of this version: all that its rounds had to bring is here.
  bool has_sum() const;
  // The round that a sum that was begun needs still; null: none. At most kRounds a step: the last
  // one is in full.
  const Round* missing() const;
  std::size_t missing_payload_floats() const;
  // Hands the sum over block after block, made as they are wanted: (index of its first number in
  // the shard, its numbers, which may be changed). Ends the step: ranks() are the next one's.
  using Take = std::function<void(std::size_t first, std::span<float> sum)>;
  void finish(const Take& take);
  static constexpr std::uint32_t kRounds = 4;

 private:
  struct State;
  std::unique_ptr<State> state_;
};

}  // namespace paceline::coding
