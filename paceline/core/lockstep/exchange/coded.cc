#include "paceline/core/lockstep/exchange/coded.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <optional>
#include <utility>

#include "paceline/algo/coding/encode.h"
#include "paceline/algo/coding/registry.h"
#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core::lockstep {

struct ScriptCode::State {
  protocol::Coding coding;
  coding::RunCode code;
  std::vector<Tensor> tensors;
  bool has_warned = false;  // The user knows that fingerprints differ.

  std::uint32_t components() const { return code.linear->shape().components; }
  std::size_t length_of(protocol::Range segment) const {
    return coding::component_length(segment.count, components());
  }
};

namespace {

using CodeState = std::shared_ptr<ScriptCode::State>;

// A code word has a fingerprint of each of the worker's partitions, and then the encoded segments.
//
// Decoding mixes the rounding errors of a segment's components. So the flags, the weight and each
// tensor are segments of their own: a large or infinite gradient then spoils no other number.
struct WordFormat {
  WordFormat(const ScriptCode::State& code, const protocol::Assign& round)
      : layout(code.tensors, round.ranks) {
    std::size_t begin = layout.header();
    segments = {{0, begin - 1}, {begin - 1, 1}, {layout.size(), 1}};
    const SketchShapes& sketches = layout.sketches();
    for (std::uint32_t i = 0; i < code.tensors.size(); ++i) {
      segments.push_back(
          {begin, sketches.contains(i) ? sketches.at(i).size() : code.tensors[i].size()});
      begin += segments.back().count;
    }
    for (const protocol::Range segment : segments) floats += code.length_of(segment);
  }

  Layout layout;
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
  CodedEncoder(CodeState code, const protocol::Assign& round, std::uint32_t exchange,
               BufferPool& pool)
      : code_(std::move(code)),
        exchange_{round.round, exchange},
        format_(*code_, round),
        passes_(round.parts.size()),
        encoding_(code_->code.linear->encoding_of(round.slot)),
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
      add(vector, encoding_.subspan(pass * code_->components(), code_->components()), weight);
    }
    if (!is_sent()) return;
    out.send(kCoordinator,
             protocol::Bucket{.exchange = exchange_,
                              .index = kCodeWord,
                              .weight = 1,
                              .steps = 1,
                              .norm = norm,
                              .is_pinned = is_pinned,
                              .vote = vote},
             std::move(word_));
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
      encoded.resize(code_->length_of(segment));
      coding::encode<float>(is_flags ? encoding : weighted, code_->components(), values, encoded);
      for (std::size_t i = 0; i < encoded.size(); ++i) word[i] += encoded[i];
      word = word.subspan(encoded.size());
    }
  }

  CodeState code_;
  protocol::ExchangeId exchange_;
  WordFormat format_;
  std::size_t passes_;
  std::size_t done_ = 0;  // passes
  std::span<const double> encoding_;
  MutablePayload word_;
};

// ---- the coordinator's side ----

constexpr const char* kMismatch =
    "two workers have computed different gradients for the same samples, so the gradient code "
    "cannot give the exact one; draw data, augmentation and noise from the global random "
    "generators, and draw each batch after the optimizer's step";

class CodedReducer final : public Reducer {
 public:
  CodedReducer(CodeState code, const protocol::Assign& round, std::span<const WorkerId> workers,
               BufferPool& pool)
      : code_(std::move(code)), pool_(pool), format_(*code_, round) {
    for (const WorkerId worker : workers) slots_.push_back({worker});
  }

  bool take(WorkerId worker, const protocol::Bucket& bucket, const Payload& payload) override {
    Slot* const slot = slot_of(worker);
    if (slot == nullptr || slot->word || bucket.index != kCodeWord) return false;
    const auto partitions =
        code_->code.linear->partitions_of(static_cast<std::uint32_t>(slot - slots_.data()));
    if (size_of(payload) != (partitions.size() + format_.floats) * sizeof(float)) return false;
    for (std::size_t h = 0; h < partitions.size(); ++h) compare(partitions[h], floats(payload)[h]);
    slot->word = payload;
    return true;
  }

  void drop(WorkerId worker) override {
    if (Slot* const slot = slot_of(worker)) slot->is_lost = true;
  }

  std::optional<Result> advance(Means& means, Outbox& out) override {
    if (result_) return result_;
    if (has_mismatch_ && !std::exchange(code_->has_warned, true))
      out.log(Level::Warning, kMismatch);
    const coding::GradientCode& code = *code_->code.linear;
    const auto answered = slots_where([](const Slot& slot) { return slot.word != nullptr; });
    if (code.can_decode(answered)) {
      if (const Status decoded = decode(answered); !decoded) {
        out.log(Level::Warning, to_string(decoded.error()));
        return result_ = Result{.is_failed = true};
      }
      return result_ = finish(means);
    }
    const auto left = slots_where([](const Slot& slot) { return slot.word || !slot.is_lost; });
    if (!code.can_decode(left)) return result_ = Result{.is_failed = true};
    return std::nullopt;
  }

 private:
  struct Slot {
    WorkerId worker;
    Payload word = {};
    bool is_lost = false;
  };

  Slot* slot_of(WorkerId worker) {
    const auto found = std::ranges::find(slots_, worker, &Slot::worker);
    return found == slots_.end() ? nullptr : &*found;
  }

  void compare(std::uint32_t partition, float fingerprint) {
    const float first = fingerprints_.emplace(partition, fingerprint).first->second;
    has_mismatch_ = has_mismatch_ || std::abs(fingerprint - first) > 0.05F * first;
  }

  std::vector<std::uint32_t> slots_where(auto is_wanted) const {
    std::vector<std::uint32_t> found;
    for (std::uint32_t i = 0; i < slots_.size(); ++i) {
      if (is_wanted(slots_[i])) found.push_back(i);
    }
    return found;
  }

  Status decode(coding::Survivors survivors) {
    std::vector<std::span<const float>> words;
    for (const std::uint32_t slot : survivors)
      words.push_back(floats(slots_[slot].word).last(format_.floats));
    const auto decoding = code_->code.linear->decoding_of(survivors);
    if (!decoding) return fail(decoding.error());
    sum_.resize(format_.layout.size() + 1);
    std::vector<std::span<const float>> encoded(words.size());
    for (const protocol::Range segment : format_.segments) {
      for (std::size_t i = 0; i < words.size(); ++i) {
        encoded[i] = words[i].first(code_->length_of(segment));
        words[i] = words[i].subspan(encoded[i].size());
      }
      coding::decode<float>(**decoding, encoded, part(segment));
    }
    return {};
  }

  Result finish(Means& means) {
    const Layout& layout = format_.layout;
    const float weight = sum_.back();
    if (!(weight >= 0 && weight < 1e18F)) return {.is_failed = true};
    for (float& flag : std::span(sum_).first(layout.header() - 1)) flag = flag > 0.5F ? 1 : 0;
    if (weight > 0) {
      for (float& value : std::span(sum_).subspan(layout.header() - 1)) value /= weight;
    }
    for (std::uint32_t i = 0; i < layout.buckets(); ++i) {
      means.emplace_back(i, pack(layout.format(i), part(layout.bucket(i)), pool_));
    }
    sum_ = std::vector<float>();
    return {.weight = static_cast<double>(weight)};
  }

  std::span<float> part(protocol::Range range) {
    return std::span(sum_).subspan(range.begin, range.count);
  }

  CodeState code_;
  BufferPool& pool_;
  WordFormat format_;
  std::vector<Slot> slots_;
  std::map<std::uint32_t, float> fingerprints_;  // by partition
  bool has_mismatch_ = false;
  std::vector<float> sum_;
  std::optional<Result> result_;
};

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
  // Groups round least. But a worker that is left over only repeats the work of a group.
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
  return ScriptCode(
      std::make_shared<State>(State{coding, std::move(*code), {tensors.begin(), tensors.end()}}));
}

const protocol::Coding& ScriptCode::coding() const { return state_->coding; }

std::uint32_t ScriptCode::partitions() const { return state_->code.linear->shape().partitions; }

std::span<const std::uint32_t> ScriptCode::partitions_of(std::uint32_t slot) const {
  return state_->code.linear->partitions_of(slot);
}

bool ScriptCode::fits(const protocol::Assign& round) const {
  return round.slot < coding().workers && round.parts.size() == partitions_of(round.slot).size();
}

std::unique_ptr<Encoder> ScriptCode::encoder(const protocol::Assign& round, std::uint32_t exchange,
                                             BufferPool& pool) const {
  PACELINE_CHECK(fits(round), "the round belongs to this code");
  return std::make_unique<CodedEncoder>(state_, round, exchange, pool);
}

std::unique_ptr<Reducer> ScriptCode::reducer(const protocol::Assign& round,
                                             std::span<const WorkerId> workers,
                                             BufferPool& pool) const {
  return std::make_unique<CodedReducer>(state_, round, workers, pool);
}

}  // namespace paceline::core::lockstep
