#include "paceline/core/lockstep/exchange/coded.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <map>
#include <optional>
#include <utility>

#include "paceline/algo/coding/encode.h"
#include "paceline/algo/coding/layered.h"
#include "paceline/algo/coding/registry.h"
#include "paceline/base/check.h"
#include "paceline/base/finite.h"
#include "paceline/base/text.h"

namespace paceline::core::lockstep {

// A code word has a fingerprint of each of the worker's partitions, the encoded segments, and then
// the first round of the matrices' sketches.
//
// Decoding mixes the rounding errors of a segment's components. So the flags, the weight and each
// tensor are segments of their own: a large or infinite gradient then spoils no other number.
struct ScriptCode::State {
  protocol::Coding coding;
  coding::RunCode code;
  Layout layout;
  std::vector<protocol::Range> segments = {};  // The weight follows the vector.
  std::size_t segment_floats = 0;              // Size of the segments in a code word.
  std::vector<protocol::Range> matrices = {};  // The parts that a low-rank code sketches.
  coding::LayeredShard shard = {};             // The matrices, without gaps.
  std::optional<coding::LayeredDecoder> decoder = {};
  std::uint64_t decoding = 0;  // The round that the decoder works on.
  bool has_warned = false;     // The user knows that fingerprints differ.

  std::uint32_t components() const { return code.linear->shape().components; }
  std::size_t length_of(protocol::Range segment) const {
    return coding::component_length(segment.count, components());
  }
  // Turns an offset in the shard into one in the vector.
  std::size_t offset_of(std::size_t in_shard) const {
    auto matrix = matrices.begin();
    while (in_shard >= matrix->count) in_shard -= matrix++->count;
    return matrix->begin + in_shard;
  }
  // Fails if the ranks do not fit the matrices.
  Result<std::size_t> floats_of(const coding::Round& round) const {
    const auto sizes = coding::segments_of(shard.tensors, round);
    if (!sizes) return fail(sizes.error());
    return coding::payload_floats(*sizes, components());
  }
  // A worker never calls this, and so saves the decoder's memory.
  coding::LayeredDecoder& layers() {
    if (!decoder) decoder.emplace(*code.low_rank, shard, *code.linear);
    return *decoder;
  }
};

namespace {

using CodeState = std::shared_ptr<ScriptCode::State>;

coding::Round first_round(std::vector<Ranks> ranks) {
  return {std::vector<Ranks>(ranks.size()), std::move(ranks), true};
}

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
               std::size_t sketch_floats, BufferPool& pool)
      : code_(std::move(code)),
        pool_(pool),
        exchange_{round.round, exchange},
        first_(first_round(round.ranks)),
        passes_(round.parts.size()),
        encoding_(code_->code.linear->encoding_of(round.slot)),
        word_(pool.take((passes_ + code_->segment_floats + sketch_floats) * sizeof(float))),
        sketcher_(code_->shard) {
    std::ranges::fill(floats(word_), 0.0F);
  }

  void ready(std::span<const float> vector, std::size_t offset, double weight,
             Outbox& out) override {
    if (offset > 0 || is_sent()) return;
    const auto encoding = encoding_.subspan(weights_.size(), code_->components());
    for (const double coefficient : encoding) weights_.push_back(coefficient * weight);
    std::vector<float>& matrices = matrices_.emplace_back();
    // Without a weight the vector may hold anything, even NaN.
    if (weight > 0) {
      floats(word_)[matrices_.size() - 1] = fingerprint_of(vector.subspan(code_->layout.header()));
      add(vector, encoding);
      for (const protocol::Range matrix : code_->matrices) {
        const auto values = vector.subspan(matrix.begin, matrix.count);
        matrices.insert(matrices.end(), values.begin(), values.end());
      }
    }
    if (!is_sent()) return;
    sketcher_.begin(exchange_.round, first_.to);
    sketch(first_, floats(word_).subspan(passes_ + code_->segment_floats));
    out.send(kCoordinator,
             protocol::Piece{.exchange = exchange_,
                             .index = kCodeWord,
                             .weight = 1,
                             .steps = 1,
                             .norm = norm,
                             .is_pinned = is_pinned,
                             .vote = vote},
             std::move(word_));
  }

  void take(const protocol::Extend& extend, Outbox& out) override {
    const coding::Round round{extend.from, extend.to, false};
    const auto size = code_->floats_of(round);
    if (extend.push.step != exchange_.round || !is_sent() || !size || !sketcher_.can_encode(round))
      return;
    const MutablePayload payload = pool_.take(*size * sizeof(float));
    sketch(round, floats(payload));
    out.send(kCoordinator, protocol::Extension{extend.push, extend.round}, payload);
  }

 private:
  bool is_sent() const { return matrices_.size() == passes_; }

  // Adds the segments of one partition to the code word.
  void add(std::span<const float> vector, std::span<const double> encoding) {
    // The flags are counted, not weighted. So rounding cannot hide a partition of little weight.
    std::vector<float> flags(code_->layout.header() - 1);
    for (std::size_t i = 0; i < flags.size(); ++i) flags[i] = vector[i] != 0 ? 1 : 0;
    const float one[] = {1};
    const auto weighted = std::span<const double>(weights_).last(encoding.size());
    std::span<float> word = floats(word_).subspan(passes_);
    std::vector<float> encoded;
    for (const protocol::Range segment : code_->segments) {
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

  void sketch(const coding::Round& round, std::span<float> payload) {
    const std::vector<std::span<const float>> partitions(matrices_.begin(), matrices_.end());
    sketcher_.encode(round, partitions, weights_, code_->components(), payload);
  }

  CodeState code_;
  BufferPool& pool_;
  protocol::ExchangeId exchange_;
  coding::Round first_;
  std::size_t passes_;
  std::span<const double> encoding_;
  std::vector<double> weights_;               // `encoding_` times each pass's weight.
  std::vector<std::vector<float>> matrices_;  // One entry for each pass so far.
  MutablePayload word_;
  coding::Sketcher sketcher_;
};

// ---- the coordinator's side ----

constexpr const char* kMismatch =
    "two workers have computed different gradients for the same samples, so the gradient code "
    "cannot give the exact one; draw data, augmentation and noise from the global random "
    "generators, and draw each batch after the optimizer's step";

class CodedReducer final : public Reducer {
 public:
  CodedReducer(CodeState code, std::uint64_t round, std::span<const WorkerId> workers,
               std::vector<Ranks> ranks, BufferPool& pool)
      : code_(std::move(code)),
        pool_(pool),
        round_(round),
        wanted_(first_round(std::move(ranks))),
        word_floats_(code_->segment_floats + *code_->floats_of(wanted_)) {
    for (const WorkerId worker : workers) slots_.push_back({worker});
  }

  bool take(WorkerId worker, const protocol::Piece& piece, const Payload& payload) override {
    Slot* const slot = slot_of(worker);
    if (slot == nullptr || slot->has_word || piece.index != kCodeWord) return false;
    const auto partitions =
        code_->code.linear->partitions_of(static_cast<std::uint32_t>(slot - slots_.data()));
    if (size_of(payload) != (partitions.size() + word_floats_) * sizeof(float)) return false;
    for (std::size_t h = 0; h < partitions.size(); ++h) compare(partitions[h], floats(payload)[h]);
    slot->has_word = true;
    if (wanted_.is_first && !result_) slot->answer = payload;
    return true;
  }

  bool take(WorkerId worker, const protocol::Extension& extension,
            const Payload& payload) override {
    Slot* const slot = slot_of(worker);
    if (slot == nullptr) return false;
    const bool is_wanted =
        !wanted_.is_first && extension.round == extensions_ && slot->asked == extensions_;
    if (!is_wanted || result_) return true;
    if (!payload || size_of(payload) != *code_->floats_of(wanted_) * sizeof(float)) return false;
    slot->answer = payload;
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
    const auto answered = slots_where([](const Slot& slot) { return slot.answer != nullptr; });
    if (code.can_decode(answered)) {
      const std::uint32_t extensions = extensions_;
      if (const Status decoded = decode(answered); !decoded) {
        out.log(Level::Warning, to_string(decoded.error()));
        return result_ = Result{.is_failed = true};
      }
      if (extensions_ == extensions) return result_ = finish(means);
    }
    const auto left = slots_where([](const Slot& slot) { return slot.answer || !slot.is_lost; });
    if (!code.can_decode(left)) return result_ = Result{.is_failed = true};
    ask(out);
    return std::nullopt;
  }

 private:
  struct Slot {
    WorkerId worker;
    Payload answer = {};  // The answer to `wanted_`.
    bool has_word = false;
    bool is_lost = false;
    std::uint32_t asked = 0;  // The last extension that the worker was asked for.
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

  // Uses up the answers. Afterwards the sum is complete, or `wanted_` names more of the sketches.
  Status decode(coding::Survivors survivors) {
    std::vector<Payload> answers;
    std::vector<std::span<const float>> rest;
    for (const std::uint32_t slot : survivors) {
      rest.push_back(floats(answers.emplace_back(std::move(slots_[slot].answer))));
    }
    if (wanted_.is_first) {
      for (std::span<const float>& word : rest) word = word.last(word_floats_);
      if (Status decoded = decode_segments(survivors, rest); !decoded) return decoded;
    }
    if (code_->matrices.empty()) return {};
    // No rank is enough for such a gradient. The script decides what to do, as it does alone.
    if (!std::ranges::all_of(rest, is_finite)) {
      for (const protocol::Range matrix : code_->matrices) {
        std::ranges::fill(part(matrix), std::numeric_limits<float>::quiet_NaN());
      }
      return {};
    }
    return decode_sketches(survivors, rest);
  }

  // Removes the segments from the front of the words.
  Status decode_segments(coding::Survivors survivors, std::span<std::span<const float>> words) {
    const auto decoding = code_->code.linear->decoding_of(survivors);
    if (!decoding) return fail(decoding.error());
    sum_.resize(code_->layout.size() + 1);
    std::vector<std::span<const float>> encoded(words.size());
    for (const protocol::Range segment : code_->segments) {
      for (std::size_t i = 0; i < words.size(); ++i) {
        encoded[i] = words[i].first(code_->length_of(segment));
        words[i] = words[i].subspan(encoded[i].size());
      }
      coding::decode<float>(**decoding, encoded, part(segment));
    }
    return {};
  }

  Status decode_sketches(coding::Survivors survivors,
                         std::span<const std::span<const float>> sketches) {
    coding::LayeredDecoder& layers = code_->layers();
    if (wanted_.is_first) {
      layers.begin(wanted_.to);
      code_->decoding = round_;
    }
    if (code_->decoding != round_) {
      return fail(Code::InvalidArgument, cat("workers have sent round ", code_->decoding,
                                             " before the end of round ", round_));
    }
    if (Status taken = layers.take(round_, survivors, sketches); !taken) return taken;
    if (const coding::Round* const missing = layers.missing()) {
      wanted_ = *missing;
      ++extensions_;
      return {};
    }
    layers.finish(
        [&](std::size_t first, std::span<float> block) {
          std::ranges::copy(block, &sum_[code_->offset_of(first)]);
        },
        &products_);
    return {};
  }

  // A worker can extend its sketches when it has sent its word.
  void ask(Outbox& out) {
    for (Slot& slot : slots_) {
      if (!slot.has_word || slot.is_lost || slot.asked == extensions_) continue;
      slot.asked = extensions_;
      out.send(worker_node(slot.worker),
               protocol::Extend{
                   {slot.worker, 0, round_}, extensions_, wanted_.from, wanted_.to, round_});
    }
  }

  Result finish(Means& means) {
    const Layout& layout = code_->layout;
    const float weight = sum_.back();
    if (!(weight >= 0 && weight < 1e18F)) return {.is_failed = true};
    for (float& flag : std::span(sum_).first(layout.header() - 1)) flag = flag > 0.5F ? 1 : 0;
    if (weight > 0) {
      for (float& value : std::span(sum_).subspan(layout.header() - 1)) value /= weight;
    }
    for (coding::Product& product : products_) {
      product.begin = code_->offset_of(product.begin);
      for (float& value : product.right) value /= weight > 0 ? weight : 1;
    }
    if (!products_.empty())
      means.emplace_back(
          kCodeWord, pack({}, coding::pack_products(part({0, layout.size()}), products_), pool_));
    for (std::uint32_t i = 0; products_.empty() && i < layout.pieces(); ++i) {
      means.emplace_back(i, pack(layout.format(i), part(layout.piece(i)), pool_));
    }
    sum_ = std::vector<float>();
    return {.weight = static_cast<double>(weight)};
  }

  std::span<float> part(protocol::Range range) {
    return std::span(sum_).subspan(range.begin, range.count);
  }

  CodeState code_;
  BufferPool& pool_;
  std::uint64_t round_;
  std::vector<Slot> slots_;
  coding::Round wanted_;     // The round of sketches that the reducer waits for.
  std::size_t word_floats_;  // without the fingerprints
  std::map<std::uint32_t, float> fingerprints_;  // by partition
  bool has_mismatch_ = false;
  std::uint32_t extensions_ = 0;
  std::vector<float> sum_;
  std::vector<coding::Product> products_;  // The matrices that `sum_` lacks.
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
  if (!like.low_rank) return specs;
  for (std::string& spec : specs) {
    coding::LowRankOptions around = *like.low_rank;
    around.inner = spec;
    spec = around.spec();
  }
  return specs;
}

}  // namespace

bool fits_mean(const Layout& layout, std::uint32_t index, Compression compression,
               const Payload& mean) {
  if (index == kCodeWord) return coding::are_products(floats(mean), layout.size());
  return index < layout.pieces() && fits(layout.format(index, compression), mean);
}

void unpack_mean(const Layout& layout, std::uint32_t index, Compression compression,
                 const Payload& mean, std::span<float> vector) {
  if (index == kCodeWord) return coding::multiply_out(floats(mean), vector);
  const PieceFormat format = layout.format(index, compression);
  unpack(format, mean, vector.subspan(format.begin, format.floats));
}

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
  auto state = std::make_shared<State>();
  state->coding = coding;
  state->code = std::move(*code);
  state->layout = Layout(tensors);
  state->shard.seed = coding.seed;
  std::size_t begin = state->layout.header();
  state->segments = {{0, begin - 1}, {begin - 1, 1}, {state->layout.size(), 1}};
  for (const Tensor& tensor : tensors) {
    const TensorShape shape = tensor.matrix();
    const bool is_matrix = state->code.low_rank && shape.rows > 1 && shape.columns > 1;
    if (is_matrix) state->shard.tensors.push_back(shape);
    (is_matrix ? state->matrices : state->segments).push_back({begin, shape.size()});
    begin += shape.size();
  }
  for (const protocol::Range segment : state->segments) {
    state->segment_floats += state->length_of(segment);
  }
  return ScriptCode(std::move(state));
}

const protocol::Coding& ScriptCode::coding() const { return state_->coding; }

std::uint32_t ScriptCode::partitions() const { return state_->code.linear->shape().partitions; }

std::span<const std::uint32_t> ScriptCode::partitions_of(std::uint32_t slot) const {
  return state_->code.linear->partitions_of(slot);
}

std::vector<Ranks> ScriptCode::ranks() const {
  return state_->matrices.empty() ? std::vector<Ranks>() : state_->layers().ranks();
}

bool ScriptCode::fits(const protocol::Assign& round) const {
  return round.slot < coding().workers && round.parts.size() == partitions_of(round.slot).size() &&
         state_->floats_of(first_round(round.ranks)).has_value();
}

std::unique_ptr<Encoder> ScriptCode::encoder(const protocol::Assign& round, std::uint32_t exchange,
                                             BufferPool& pool) const {
  PACELINE_CHECK(fits(round), "the round belongs to this code");
  return std::make_unique<CodedEncoder>(state_, round, exchange,
                                        *state_->floats_of(first_round(round.ranks)), pool);
}

std::unique_ptr<Reducer> ScriptCode::reducer(std::uint64_t round, std::span<const WorkerId> workers,
                                             std::vector<Ranks> ranks, BufferPool& pool) const {
  return std::make_unique<CodedReducer>(state_, round, workers, std::move(ranks), pool);
}

}  // namespace paceline::core::lockstep
