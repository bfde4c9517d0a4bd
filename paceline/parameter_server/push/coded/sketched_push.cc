#include "paceline/parameter_server/push/coded/sketched_push.h"

#include <algorithm>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/layered.h"
#include "paceline/parameter_server/push/coded/partitions.h"
#include "paceline/parameter_server/push/coded/shard_sum.h"
#include "paceline/parameter_server/push/codes.h"
#include "paceline/parameter_server/push/integrity.h"

namespace paceline::parameter_server::coded {
namespace {

constexpr Duration kMaxAskAgain = std::chrono::seconds(8);

std::uint64_t hash_of(std::span<const std::uint32_t> ranks, Version version) {
  std::uint64_t hash = version;
  for (const std::uint32_t rank : ranks) hash = (hash ^ rank) * 0x100000001b3U;
  return hash;
}

// A word keeps its random matrices for as long as the ranks stay the same.
struct SketchedShard {
  std::vector<TensorShape> tensors;
  std::vector<std::uint32_t> ranks = {};
  std::shared_ptr<coding::LayeredWord> word = {};
  Version version = 0;

  void begin(Version next, const std::vector<std::uint32_t>& wanted) {
    if (!word || ranks != wanted) word = std::make_shared<coding::LayeredWord>(tensors, wanted);
    ranks = wanted;
    version = next;
  }
};

// ---- the worker's side ----

class SketchEncoder final : public PartitionEncoder {
 public:
  SketchEncoder(const EncoderOptions& options, const coding::GradientCode& code,
                std::vector<SketchedShard> shards)
      : PartitionEncoder(options, code), shards_(std::move(shards)) {}

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    core::GradientComputed computed = compute_partitions(trainer, compute, cancelled);
    if (!computed.error.empty() || cancelled) return computed;
    for (std::uint32_t s = 0; s < shards_.size(); ++s) {
      const protocol::Parameters& head = compute.heads[s];
      shards_[s].begin(head.version, head.ranks);
      const auto payload = encode(s, *shards_[s].word);
      if (!payload) {
        computed.error = to_string(payload.error());
        return computed;
      }
      computed.parts.push_back({*payload, hash_of(head.ranks, head.version)});
    }
    computed.norm = norm_of_payloads(computed.parts);
    return computed;
  }

  Result<Payload> more(std::uint32_t server, const protocol::Extend& question) override {
    // A worker that got its parameters late has computed at another version.
    const SketchedShard& shard = shards_[server];
    if (!shard.word || shard.version != question.version) return Payload();
    coding::LayeredWord word = shard.word->plain(question.tensors);
    return word.floats(1) > 0 ? encode(server, word) : Payload();
  }

 private:
  Result<Payload> encode(std::uint32_t server, coding::LayeredWord& word) {
    const MutablePayload payload = pool_.take(word.floats(components()) * sizeof(float));
    word.encode(weights(), components(), of_shard(server), floats(payload));
    if (const Status sound = check_encoded(floats(payload)); !sound) return fail(sound.error());
    return payload;
  }

  std::vector<SketchedShard> shards_;
};

// ---- the server's side ----

class SketchMerger final : public PushMerger {
 public:
  SketchMerger(const protocol::Configure& configure, std::unique_ptr<coding::GradientCode> code,
               coding::RankTracker tracker)
      : coding_(configure.coding),
        tracker_(std::move(tracker)),
        code_(std::move(code)),
        shard_{configure.tensors},
        sum_(configure.count) {
    shard_.begin(0, tracker_.at(0));
  }

  std::vector<std::uint32_t> ranks() const override { return shard_.ranks; }

  Status check(const protocol::Push& push, const DenseValues& values, Version version) override {
    if (!values.pieces.empty()) return fail(no_lossy_pushes());
    if (push.mixing == hash_of(shard_.ranks, version))
      return check_size(*shard_.word, size_of(values.payload));
    return invalid("its sketches have another version or other ranks");
  }

  Status merge(const protocol::Update& update, std::span<const HeldPush* const>,
               const Take& take) override {
    if (stage_ != Stage::Complete) {
      return invalid("told to apply a sum of sketches that is not there");
    }
    sum_.take_mean(update, take);
    return {};
  }

  void end_update() override {
    stage_ = Stage::Collecting;
    shard_.begin(shard_.version + 1, tracker_.at(shard_.version + 1));
  }

  bool holds_back() const override { return is_decodable_ && stage_ != Stage::Complete; }

  Status take(const ServerView& view, const protocol::Extension& extension,
              const Payload& payload) override {
    const PushId& push = extension.push;
    const WorkerPushes* const worker = view.workers.find(push.worker);
    if (stage_ != Stage::Asking || worker == nullptr) return {};
    if (!has_version(*worker, view) || push_of(*worker->released) != push) return {};
    if (Status fits = check_size(*rest_, size_of(payload)); !fits) return fits;
    answers_.emplace(slot_of(push), payload);
    heard_ = view.now;
    return {};
  }

  Status follow(const ServerView& view, core::Outbox& out) override {
    Words pushes = held_words(view, coding_);
    is_decodable_ = code_->can_decode(senders_of(pushes));
    if (stage_ == Stage::Collecting && is_decodable_) decode(shard_.word, std::move(pushes), out);
    if (stage_ == Stage::Decoding && !sum_.is_busy()) {
      if (!sum_.outcome()) return fail(sum_.outcome().error());
      stage_ = Stage::Complete;
      if (!sum_.outcome()->empty()) begin_asking(view);
    }
    if (stage_ != Stage::Asking) return {};
    if (!code_->can_decode(senders_of(answers_))) return ask(view, out);
    decode(rest_, std::exchange(answers_, {}), out);
    return {};
  }

 private:
  enum class Stage : std::uint8_t { Collecting, Decoding, Asking, Complete };

  Status check_size(const coding::LayeredWord& word, std::size_t bytes) const {
    const std::size_t wanted = word.floats(code_->shape().components) * sizeof(float);
    if (bytes == wanted) return {};
    return invalid(cat("its code word has ", bytes, " bytes, not ", wanted));
  }

  bool has_version(const WorkerPushes& worker, const ServerView& view) const {
    return worker.released && worker.version == view.version &&
           slot_in(coding_, push_of(*worker.released).worker);
  }
  std::uint32_t slot_of(const PushId& push) const { return *slot_in(coding_, push.worker); }

  void decode(const std::shared_ptr<coding::LayeredWord>& word, Words words, core::Outbox& out) {
    stage_ = Stage::Decoding;
    const auto decoder = [word, code = code_](auto senders, auto payloads, auto sum) {
      return word->decode(*code, senders, payloads, sum);
    };
    sum_.decode(decoder, std::move(words), out);
  }

  void begin_asking(const ServerView& view) {
    stage_ = Stage::Asking;
    rest_ = std::make_shared<coding::LayeredWord>(shard_.word->plain(*sum_.outcome()));
    for (const std::uint32_t tensor : *sum_.outcome()) tracker_.fail(tensor, shard_.version);
    told_.clear();
    heard_ = asked_ = view.now;
    wait_ = view.retry;
  }

  // Every worker that got this version can send more of its gradients.
  Status ask(const ServerView& view, core::Outbox& out) {
    if (view.now - asked_ >= wait_) {
      asked_ = view.now;
      wait_ = std::min(2 * wait_, kMaxAskAgain);
      told_.clear();
    }
    view.workers.for_each([&](const WorkerPushes& worker) {
      if (!has_version(worker, view)) return;
      if (worker.is_computing()) heard_ = view.now;
      const PushId push = push_of(*worker.released);
      if (answers_.contains(slot_of(push)) || !told_.insert(push).second) return;
      out.send(worker.released->node, protocol::Extend{push, *sum_.outcome(), view.version});
    });
    if (view.now - std::max(heard_, view.led_since) <= view.give_up) return {};
    return fail(
        Code::Unavailable,
        cat("the sketches of version ", view.version, " cannot be decoded: ", answers_.size(),
            " workers have answered, none for ", fixed(to_seconds(view.now - heard_), 0), " s"));
  }

  protocol::Coding coding_;
  coding::RankTracker tracker_;
  std::shared_ptr<coding::GradientCode> code_;  // The loop calls only its const methods.
  SketchedShard shard_;                         // Its version counts this merger's updates.
  ShardSum sum_;
  Stage stage_ = Stage::Collecting;
  bool is_decodable_ = false;                  // The held pushes suffice for the code.
  std::shared_ptr<coding::LayeredWord> rest_;  // The tensors that the server asks for.
  Words answers_;
  std::set<PushId> told_;  // Pushes that the server has asked for.
  Time heard_{};           // Last time that a worker answered, or was still computing.
  Time asked_{};
  Duration wait_{};  // Delay until the server asks all workers again.
};

}  // namespace

std::shared_ptr<GradientEncoder> make_sketch_maker(
    const EncoderOptions& options, const coding::GradientCode& code,
    const std::vector<std::vector<TensorShape>>& shards) {
  std::vector<SketchedShard> sketched;
  for (const std::vector<TensorShape>& tensors : shards) sketched.push_back({tensors});
  return std::make_shared<SketchEncoder>(options, code, std::move(sketched));
}

std::unique_ptr<PushMerger> make_sketch_merger(const protocol::Configure& configure,
                                               std::unique_ptr<coding::GradientCode> code,
                                               coding::RankTracker tracker) {
  return std::make_unique<SketchMerger>(configure, std::move(code), std::move(tracker));
}

}  // namespace paceline::parameter_server::coded
