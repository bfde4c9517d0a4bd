#include "paceline/core/ps/push/coded/sketched_push.h"

#include <algorithm>
#include <map>
#include <set>
#include <utility>

#include "paceline/algo/coding/layered.h"
#include "paceline/algo/optim/mean.h"
#include "paceline/base/text.h"
#include "paceline/core/ps/push/coded/partitions.h"
#include "paceline/core/ps/push/codes.h"
#include "paceline/core/ps/shards.h"

namespace paceline::core::ps::coded {
namespace {

constexpr Duration kMaxAskAgain = std::chrono::seconds(8);

// ---- the worker's side ----

class SketchMaker final : public PushMaker {
 public:
  SketchMaker(const MakerOptions& options, const coding::GradientCode& code,
              std::vector<coding::LayeredShard> shards)
      : pool_(*options.pool), partitions_(options, code) {
    for (coding::LayeredShard& shard : shards) {
      std::vector<TensorShape> tensors = shard.tensors;
      shards_.push_back({std::move(tensors), coding::Sketcher(std::move(shard))});
    }
  }

  std::uint32_t gradients(std::uint64_t count, std::uint64_t batch) const override {
    return partitions_.with_samples(count, batch);
  }

  GradientComputed make(Trainer& trainer, const Compute& compute,
                        const std::atomic<bool>& cancelled) override {
    GradientComputed computed = partitions_.compute(trainer, compute, cancelled);
    if (!computed.error.empty() || cancelled) return computed;
    for (std::uint32_t s = 0; s < shards_.size(); ++s) {
      const protocol::Parameters& head = compute.heads[s];
      shards_[s].version = head.version;
      const auto payload = sketch(s, {std::vector<Ranks>(head.ranks.size()), head.ranks, true});
      if (!payload) {
        computed.error = to_string(payload.error());
        return computed;
      }
      computed.parts.push_back({*payload, shards_[s].sketcher.mixing()});
    }
    return computed;
  }

  Result<Payload> more(std::uint32_t server, const protocol::Extend& question) override {
    // A worker that got its parameters late has computed at another version.
    if (shards_[server].version != question.version) return Payload();
    return sketch(server, {question.from, question.to, false});
  }

 private:
  struct Shard {
    std::vector<TensorShape> tensors;
    coding::Sketcher sketcher;
    Version version = 0;  // Version at which the gradients were computed.
  };

  Result<Payload> sketch(std::uint32_t server, const coding::Round& round) {
    Shard& shard = shards_[server];
    const auto segments = coding::segments_of(shard.tensors, round);
    if (!segments) {
      return fail(Code::InvalidArgument,
                  cat("server ", server, " asks for ", segments.error().what));
    }
    if (round.is_first) shard.sketcher.begin(shard.version, round.to);
    if (!shard.sketcher.can_encode(round)) {
      return fail(Code::InvalidArgument, "more is asked for of a layer that was not sketched");
    }
    const MutablePayload payload =
        pool_.take(coding::payload_floats(*segments, partitions_.components()) * sizeof(float));
    shard.sketcher.encode(round, partitions_.of_shard(server), partitions_.weights(),
                          partitions_.components(), floats(payload));
    if (const Status sound = check_encoded(floats(payload)); !sound) return fail(sound.error());
    return payload;
  }

  BufferPool& pool_;
  Partitions partitions_;
  std::vector<Shard> shards_;
};

// ---- the server's side ----

class SketchMerger final : public PushMerger {
 public:
  SketchMerger(const protocol::Configure& configure, coding::RunCode code)
      : coding_(configure.coding),
        code_(std::move(code.linear)),
        decoder_(*code.low_rank, {configure.tensors, configure.first_tensor, configure.coding.seed},
                 *code_) {}

  std::vector<Ranks> ranks() const override { return decoder_.ranks(); }

  Status check(const protocol::Push& push, std::size_t bytes, Version version) override {
    const std::size_t wanted = decoder_.first_payload_floats() * sizeof(float);
    if (bytes != wanted) {
      return fail(Code::InvalidArgument,
                  cat("it has ", bytes, " bytes, a sketch of this shard has ", wanted));
    }
    if (push.mixing == decoder_.mixing(version)) return {};
    return fail(Code::InvalidArgument, "its sketches are mixed otherwise than ours");
  }

  Status merge(const protocol::Update& update, std::span<const HeldPush* const>,
               const Take& take) override {
    if (!decoder_.has_sum()) {
      return fail(Code::InvalidArgument, "told to apply a sum of sketches that is not there");
    }
    const float divisor = optim::weight_of(update.weight, update.largest);
    decoder_.finish([&](std::size_t first, std::span<float> sum) {
      for (float& value : sum) value /= divisor;
      take(first, sum);
    });
    return {};
  }

  bool holds_back() const override { return round_ > 0 && is_decodable_; }

  Status take(const ServerView& view, const protocol::Extension& extension,
              const Payload& payload) override {
    const PushId& push = extension.push;
    const WorkerPushes* const worker = view.workers.find(push.worker);
    if (round_ == 0 || extension.round != round_ || worker == nullptr) return {};
    if (!has_version(*worker, view) || push_of(*worker->released) != push) return {};
    const std::size_t wanted = decoder_.missing_payload_floats() * sizeof(float);
    if (size_of(payload) != wanted) {
      return fail(Code::InvalidArgument,
                  cat("more of a sketch has ", size_of(payload), " bytes, not ", wanted));
    }
    answers_.emplace(slot_of(push), payload);
    heard_ = view.now;
    return {};
  }

  Status follow(const ServerView& view, Outputs& out) override {
    // If this process was frozen, it has not read the answers yet.
    if (view.now - std::exchange(looked_, view.now) > kFrozen) heard_ = view.now;
    const auto pushes = first_sketches(view);
    is_decodable_ = code_->can_decode(pushes.workers);
    if (round_ == 0 && (decoder_.has_sum() || !is_decodable_)) return {};
    const Sketches here = round_ == 0 ? pushes : answers();
    if (code_->can_decode(here.workers)) {
      if (Status taken = decoder_.take(view.version, here.workers, here.payloads); !taken) {
        return taken;
      }
      if (decoder_.has_sum()) {
        round_ = 0;
        return {};
      }
      begin_round(view);
    }
    return ask(view, out);
  }

 private:
  struct Sketches {
    std::vector<std::uint32_t> workers;  // Numbers in the code, in ascending order.
    std::vector<std::span<const float>> payloads;
  };

  bool has_version(const WorkerPushes& worker, const ServerView& view) const {
    return worker.released && worker.version == view.version &&
           slot_in(coding_, push_of(*worker.released).worker);
  }
  std::uint32_t slot_of(const PushId& push) const { return *slot_in(coding_, push.worker); }

  // Two incarnations of a worker push the same sketch, so the first one is enough. The server may
  // also hold a push of an older version, until a new coordinator hears of it.
  Sketches first_sketches(const ServerView& view) const {
    Sketches sketches;
    view.workers.for_each([&](const WorkerPushes& worker) {
      const auto held = std::ranges::find(worker.held, view.version, &HeldPush::version);
      if (held == worker.held.end() || !slot_in(coding_, held->push.worker)) return;
      sketches.workers.push_back(slot_of(held->push));
      sketches.payloads.push_back(floats(held->payload));
    });
    return sketches;
  }

  Sketches answers() const {
    Sketches sketches;
    for (const auto& [worker, payload] : answers_) {
      sketches.workers.push_back(worker);
      sketches.payloads.push_back(floats(payload));
    }
    return sketches;
  }

  void begin_round(const ServerView& view) {
    ++round_;
    answers_.clear();
    told_.clear();
    heard_ = asked_ = view.now;
    wait_ = view.retry;
  }

  // Every worker that got this version can send more of its gradients.
  Status ask(const ServerView& view, Outputs& out) {
    if (view.now - asked_ >= wait_) {
      asked_ = view.now;
      wait_ = std::min(2 * wait_, kMaxAskAgain);
      told_.clear();
    }
    const coding::Round& round = *decoder_.missing();
    view.workers.for_each([&](const WorkerPushes& worker) {
      if (!has_version(worker, view)) return;
      if (worker.is_computing()) heard_ = view.now;
      const PushId push = push_of(*worker.released);
      if (answers_.contains(slot_of(push)) || !told_.insert(push).second) return;
      out.emplace_back(Send{worker.released->node,
                            protocol::Extend{push, round_, round.from, round.to, view.version},
                            nullptr});
    });
    if (view.now - std::max(heard_, view.led_since) <= view.give_up) return {};
    return fail(Code::Unavailable,
                cat("round ", round_, " of the sketches of version ", view.version,
                    " cannot be decoded: ", answers_.size(), " workers have answered, none for ",
                    fixed(to_seconds(view.now - heard_), 0), " s"));
  }

  protocol::Coding coding_;
  std::unique_ptr<coding::GradientCode> code_;
  coding::LayeredDecoder decoder_;
  bool is_decodable_ = false;                 // The held pushes suffice for the code.
  std::uint32_t round_ = 0;                   // The round that the server asks for. 0 means none.
  std::map<std::uint32_t, Payload> answers_;  // Answers in this round, by worker.
  std::set<PushId> told_;                     // Pushes that the server has asked for in this round.
  Time looked_{};
  Time heard_{};  // Last time that a worker answered, or was still computing.
  Time asked_{};
  Duration wait_{};  // Delay until the server asks all workers again.
};

}  // namespace

Result<std::shared_ptr<PushMaker>> make_sketch_maker(const MakerOptions& options,
                                                     const coding::GradientCode& code) {
  std::vector<coding::LayeredShard> shards;
  for (const protocol::Shard& shard : options.shards) {
    auto range = tensors_in(options.tensors, shard.begin, shard.begin + shard.count);
    if (range.tensors.empty()) {
      return fail(Code::InvalidArgument,
                  "the coordinator cuts shards within a tensor of this model");
    }
    shards.push_back({std::move(range.tensors), range.first, options.coding.seed});
  }
  return std::make_shared<SketchMaker>(options, code, std::move(shards));
}

Result<std::unique_ptr<PushMerger>> make_sketch_merger(const protocol::Configure& configure,
                                                       coding::RunCode code) {
  std::uint64_t floats = 0;
  for (const TensorShape& tensor : configure.tensors) floats += tensor.size();
  if (floats != configure.count) {
    return fail(Code::InvalidArgument,
                cat("the tensors of a shard of ", configure.count, " floats have ", floats));
  }
  return std::make_unique<SketchMerger>(configure, std::move(code));
}

}  // namespace paceline::core::ps::coded
