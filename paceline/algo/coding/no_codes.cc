// `make demo` uses no gradient code, and Eigen would take a sixth of its time to compile. So its
// build has this file in place of all files that include Eigen.
#include <cstdlib>

#include "paceline/algo/coding/layered.h"
#include "paceline/algo/coding/registry.h"

namespace paceline::coding {

std::span<const CodeEntry> codes() { return {}; }

const CodeEntry& low_rank_code() {
  static const CodeEntry entry{"lowrank", "lowrank", "lowrank", "This build has no codes."};
  return entry;
}

Result<RunCode> make_run_code(std::string_view, std::uint32_t, std::uint64_t) {
  return fail(Code::Refused, "`make demo` builds no gradient codes",
              "run `make build`, and use build/release/bin/paceline");
}

// Only the owner of a RunCode calls the functions below, and nobody gets one.
using Vectors = std::span<const std::span<const float>>;

std::string RunCode::spec() const { std::abort(); }
Result<std::vector<std::size_t>> segments_of(std::span<const TensorShape>, const Round&) {
  std::abort();
}
std::size_t payload_floats(std::span<const std::size_t>, std::uint32_t) { std::abort(); }

struct Sketcher::State {};
Sketcher::Sketcher(LayeredShard) { std::abort(); }
Sketcher::~Sketcher() = default;
Sketcher::Sketcher(Sketcher&&) noexcept = default;
void Sketcher::begin(Version, std::span<const Ranks>) { std::abort(); }
std::uint64_t Sketcher::mixing() const { std::abort(); }
bool Sketcher::can_encode(const Round&) const { std::abort(); }
void Sketcher::encode(const Round&, Vectors, std::span<const double>, std::uint32_t,
                      std::span<float>) {
  std::abort();
}

struct LayeredDecoder::State {};
LayeredDecoder::LayeredDecoder(const LowRankOptions&, LayeredShard, GradientCode&) { std::abort(); }
LayeredDecoder::~LayeredDecoder() = default;
const std::vector<Ranks>& LayeredDecoder::ranks() const { std::abort(); }
std::size_t LayeredDecoder::first_payload_floats() const { std::abort(); }
std::uint64_t LayeredDecoder::mixing(Version) { std::abort(); }
void LayeredDecoder::begin(std::vector<Ranks>) { std::abort(); }
Status LayeredDecoder::take(Version, Survivors, Vectors) { std::abort(); }
bool LayeredDecoder::has_sum() const { std::abort(); }
const Round* LayeredDecoder::missing() const { std::abort(); }
std::size_t LayeredDecoder::missing_payload_floats() const { std::abort(); }
void LayeredDecoder::finish(const Take&, std::vector<Product>*) { std::abort(); }

}  // namespace paceline::coding
