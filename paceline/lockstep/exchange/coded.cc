#include "paceline/lockstep/exchange/coded.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <utility>

#include "paceline/algo/coding/encode.h"
#include "paceline/algo/coding/registry.h"
#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

// A code word has a fingerprint of each of the worker's partitions, and then the encoded segments.
//
// Decoding mixes the rounding errors of a segment's components. So the flags, the weight and each
// tensor are segments of their own: a large or infinite gradient then spoils no other number.
struct WordFormat {
  WordFormat(const coding::GradientCode& code, std::span<const Tensor> tensors,
             const protocol::Assign& round)
      : layout(tensors, round.ranks), components(code.shape().components) {
    std::size_t begin = layout.header();
    segments = {{0, begin - 1}, {begin - 1, 1}, {layout.size(), 1}};
    const SketchShapes& sketches = layout.sketches();
    for (std::uint32_t i = 0; i < tensors.size(); ++i) {
      segments.push_back({begin, sketches.contains(i) ? sketches.at(i).size() : tensors[i].size()});
      begin += segments.back().count;
    }
    for (const protocol::Range segment : segments) floats += length_of(segment);
  }

  std::size_t length_of(protocol::Range segment) const {
    return coding::component_length(segment.count, components);
  }

  Layout layout;
  std::uint32_t components;
  std::vector<protocol::Range> segments;  // The weight follows the vector.
  std::size_t floats = 0;                 // without the fingerprints
};

// Two workers with the same gradient get about the same number, also on different hardware.
float fingerprint_of(std::span<const float> values) {
  constexpr std::size_t kSampled = 4096;
  const std::size_t stride = (values.size() / kSampled) | 1U;
  float sum = 0;
  for (std::size_t i = 0; i < values.size(); i += stride) sum += std::abs(values[i]);
  return sum;
}

// ---- the worker's side ----

class CodedEncoder final : public Encoder {
 public:
  CodedEncoder(const coding::GradientCode& code, std::span<const Tensor> tensors,
               const protocol::Assign& round, std::uint32_t exchange, BufferPool& pool)
      : Encoder({.exchange = {round.round, exchange}, .index = kCodeWord, .weight = 1, .steps = 1}),
        format_(code, tensors, round),
        passes_(round.parts.size()),
        encoding_(code.encoding_of(round.slot).begin(), code.encoding_of(round.slot).end()),
        word_(pool.take((passes_ + format_.floats) * sizeof(float))) {
    std::ranges::fill(floats(word_), 0.0F);
  }

  void ready(const Gradient& gradient, std::size_t offset, double weight, Outbox& out) override {
    const std::span<const float> vector = gradient.vector();
    if (offset > 0 || is_sent()) return;
    const std::size_t pass = done_++;
    // Without a weight the vector may hold anything, even NaN.
    if (weight > 0) {
      floats(word_)[pass] = fingerprint_of(vector.subspan(format_.layout.header()));
      add(vector, {&encoding_[pass * format_.components], format_.components}, weight);
    }
    if (is_sent()) out.send(kCoordinator, head, std::move(word_));
  }

 private:
  bool is_sent() const { return done_ == passes_; }

  // Adds the segments of one partition to the code word.
  void add(std::span<const float> vector, std::span<const double> encoding, double weight) {
    // The flags are counted, not weighted. So rounding cannot hide a partition of little weight.
    std::vector<float> flags(format_.layout.header() - 1);
    for (std::size_t i = 0; i < flags.size(); ++i) flags[i] = vector[i] != 0 ? 1 : 0;
    const float one[] = {1};
    std::vector<double> weighted;
    for (const double coefficient : encoding) weighted.push_back(coefficient * weight);
    std::span<float> word = floats(word_).subspan(passes_);
    std::vector<float> encoded;
    for (const protocol::Range segment : format_.segments) {
      const bool is_flags = segment.begin < flags.size();
      const std::span<const float> values[] = {is_flags ? flags
                                               : segment.begin == vector.size()
                                                   ? one
                                                   : vector.subspan(segment.begin, segment.count)};
      encoded.resize(format_.length_of(segment));
      coding::encode<float>(is_flags ? encoding : weighted, format_.components, values, encoded);
      for (std::size_t i = 0; i < encoded.size(); ++i) word[i] += encoded[i];
      word = word.subspan(encoded.size());
    }
  }

  WordFormat format_;
  std::size_t passes_;
  std::size_t done_ = 0;  // passes
  std::vector<double> encoding_;
  MutablePayload word_;
};

// ---- the coordinator's side ----

constexpr const char* kMismatch =
    "two workers have computed different gradients for the same samples, so the gradient code "
    "cannot give the exact one; draw data, augmentation and noise from the global random "
    "generators, and draw each batch after the optimizer's step";

using CodeSlots = std::span<const ScriptCode::Slot>;

bool have_equal_fingerprints(const coding::GradientCode& code, CodeSlots slots,
                             coding::Survivors answered) {
  std::map<std::uint32_t, float> seen;  // by partition
  for (const std::uint32_t slot : answered) {
    const auto partitions = code.partitions_of(slot);
    for (std::size_t pass = 0; pass < partitions.size(); ++pass) {
      const float own = floats(slots[slot].word)[pass];
      const float first = seen.emplace(partitions[pass], own).first->second;
      if (std::abs(own - first) > 0.05F * first) return false;
    }
  }
  return true;
}

// Returns the weighted sum of the vectors, and then the sum of the weights.
Result<std::vector<float>> decode_sum(coding::GradientCode& code, const WordFormat& format,
                                      CodeSlots slots, coding::Survivors answered) {
  const auto decoding = code.decoding_of(answered);
  if (!decoding) return fail(decoding.error());
  std::vector<float> sum(format.layout.size() + 1);
  std::size_t left = format.floats;  // of each word
  for (const protocol::Range segment : format.segments) {
    std::vector<std::span<const float>> encoded;
    for (const std::uint32_t slot : answered)
      encoded.push_back(floats(slots[slot].word).last(left).first(format.length_of(segment)));
    left -= format.length_of(segment);
    const std::span<float> decoded = std::span(sum).subspan(segment.begin, segment.count);
    coding::decode<float>(**decoding, encoded, decoded);
  }
  return sum;
}

Reduced mean_of(std::span<float> sum, const Layout& layout, BufferPool& pool) {
  const float weight = sum.back();
  if (!(weight >= 0 && weight < 1e18F)) return {.is_failed = true};
  for (float& flag : sum.first(layout.header() - 1)) flag = flag > 0.5F ? 1 : 0;
  if (weight > 0) {
    for (float& value : sum.subspan(layout.header() - 1)) value /= weight;
  }
  Reduced mean{.weight = static_cast<double>(weight)};
  for (std::uint32_t i = 0; i < layout.buckets(); ++i) {
    const BucketFormat format = layout.format(i);
    mean.decoded.push_back(pack(format, sum.subspan(format.begin, format.floats), pool));
  }
  return mean;
}

// ---- the choice ----

// Makes a code in which every worker has a pass to make.
Result<coding::RunCode> make_for_scripts(std::string_view spec, std::uint32_t workers,
                                         std::uint64_t seed) {
  auto code = coding::make_run_code(spec, workers, seed);
  for (std::uint32_t slot = 0; code && slot < workers; ++slot) {
    if (!code->linear->partitions_of(slot).empty()) continue;
    return fail(Code::InvalidArgument, cat("code '", spec, "' gives worker ", slot, " no work"),
                "raise k, or leave that worker out");
  }
  return code;
}

// Returns the code for `workers`, or else for the fewest workers for which it exists.
Result<coding::RunCode> example_of(std::string_view spec, std::uint32_t workers) {
  constexpr std::uint32_t kMostTried = 64;
  auto code = make_for_scripts(spec, workers, 1);
  for (std::uint32_t other = 1; !code && other <= kMostTried; ++other) {
    if (auto found = make_for_scripts(spec, other, 1)) return found;
  }
  return code;
}

// Lists codes that tolerate as many missing workers as `like` and send as little, as far as
// `workers` allows. The best one comes first.
std::vector<std::string> codes_near(const coding::RunCode& like, std::uint32_t workers) {
  const coding::CodeShape& shape = like.linear->shape();
  const std::uint32_t stragglers = std::min(shape.stragglers, workers - 1);
  const std::uint32_t load = std::min(stragglers + shape.components, workers);
  const std::string options = cat(":s=", stragglers, ",d=", load);
  // Prefer `grouped`, which has the smallest rounding errors. But if the workers do not divide into
  // groups, the remaining ones only repeat a group's work, so `ye_abbe` comes first.
  std::vector<std::string> specs{"grouped" + options, "ye_abbe" + options};
  if (workers % load != 0) std::swap(specs[0], specs[1]);
  return specs;
}

}  // namespace

Status check_code(std::string_view spec, std::uint32_t workers) {
  const auto code = example_of(spec, workers);
  if (!code) return fail(code.error());
  if (!code->linear->is_approximate()) return {};
  return fail(Code::InvalidArgument,
              cat("code '", spec, "' only estimates the gradient, and scripts need an exact code"),
              cat("take 'grouped:s=", code->linear->shape().stragglers, "'"));
}

CodeChoice choose_code(std::string_view spec, std::uint32_t workers, std::uint64_t most_partitions,
                       std::uint64_t seed) {
  const auto example = example_of(spec, workers);
  std::string why = cat(spec, " does not exist for ", workers, " workers");
  if (workers == 1) why = "no other worker is there";
  for (std::uint32_t count = workers; example && count > 1; --count) {
    std::vector<std::string> specs = codes_near(*example, count);
    specs.emplace(specs.begin(), spec);
    for (const std::string& tried : specs) {
      const auto code = make_for_scripts(tried, count, seed);
      if (!code) continue;
      const coding::CodeShape& shape = code->linear->shape();
      if (shape.partitions > most_partitions) {
        why = cat("a batch is too small for more than ", most_partitions,
                  most_partitions == 1 ? " partition" : " partitions");
        continue;
      }
      std::string reason = cat(count, " workers make exact steps under the code ", code->spec(),
                               ", and any ", count - shape.stragglers, " of them suffice");
      if (count < workers || tried != spec) reason += cat("; ", why);
      std::vector<std::uint64_t> loads;
      for (std::uint32_t w = 0; w < count; ++w)
        loads.push_back(code->linear->partitions_of(w).size());
      return {
          {code->spec(), count, seed}, workers, shape.partitions, loads, reason, shape.stragglers};
    }
  }
  return {.coding = {"", 1, seed},
          .offered = workers,
          .reason = cat("one worker trains without a code, because ", why)};
}

Result<ScriptCode> ScriptCode::make(const protocol::Coding& coding,
                                    std::span<const Tensor> tensors) {
  auto code = make_for_scripts(coding.spec, coding.workers, coding.seed);
  if (!code) return fail(code.error());
  ScriptCode made;
  made.coding_ = coding;
  made.linear_ = std::move(code->linear);
  made.tensors_.assign(tensors.begin(), tensors.end());
  return made;
}

bool ScriptCode::fits(const protocol::Assign& round) const {
  return round.slot < coding_.workers &&
         round.parts.size() == linear_->partitions_of(round.slot).size();
}

std::unique_ptr<Encoder> ScriptCode::encoder(const protocol::Assign& round, std::uint32_t exchange,
                                             BufferPool& pool) const {
  PACELINE_CHECK(fits(round), "the round belongs to this code");
  return std::make_unique<CodedEncoder>(*linear_, tensors_, round, exchange, pool);
}

std::size_t ScriptCode::word_bytes(const protocol::Assign& round, std::uint32_t slot) const {
  const WordFormat format(*linear_, tensors_, round);
  return (linear_->partitions_of(slot).size() + format.floats) * sizeof(float);
}

std::optional<Reduced> ScriptCode::decode(const protocol::Assign& round, CodeSlots slots,
                                          BufferPool& pool, Outbox& out) {
  std::vector<std::uint32_t> answered;
  std::vector<std::uint32_t> possible;
  for (std::uint32_t i = 0; i < slots.size(); ++i) {
    if (slots[i].word) answered.push_back(i);
    if (slots[i].word || !slots[i].is_lost) possible.push_back(i);
  }
  if (!have_equal_fingerprints(*linear_, slots, answered) && !std::exchange(has_warned_, true))
    out.log(Level::Warning, kMismatch);
  if (!linear_->can_decode(answered))
    return linear_->can_decode(possible) ? std::nullopt : std::optional(Reduced{.is_failed = true});
  const WordFormat format(*linear_, tensors_, round);
  Result<std::vector<float>> sum = decode_sum(*linear_, format, slots, answered);
  if (sum) return mean_of(*sum, format.layout, pool);
  out.log(Level::Warning, to_string(sum.error()));
  return Reduced{.is_failed = true};
}

}  // namespace paceline::core::lockstep
