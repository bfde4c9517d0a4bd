#include "paceline/parameter_server/push/push.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <iterator>
#include <limits>
#include <new>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/sample_order.h"
#include "paceline/optim/mean.h"
#include "paceline/parameter_server/push/codes.h"
#include "paceline/parameter_server/push/integrity.h"
#include "paceline/parameter_server/quantization/quantized_push.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/parameter_server/tables/table_push.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {
namespace {

constexpr const char* kNoMemory =
    "the machine has no more memory: fewer workers or a smaller model need less";

Error no_codes(const protocol::Coding& coding) {
  return {Code::InvalidArgument,
          cat("the run has the gradient code '", coding.spec, "', and this program knows no codes"),
          "use the same build of Paceline in every process of the run"};
}

// A plain push is the gradient of one batch. If the batch fails, the push has no samples.
class PlainEncoder : public GradientEncoder {
 public:
  // See BatchRequest::partitions.
  explicit PlainEncoder(const EncoderOptions& options, std::vector<std::uint32_t> partitions = {})
      : pool_(*options.pool),
        processor_(*options.processor),
        seed_(options.seed),
        tensors_(options.tensors),
        partitions_(std::move(partitions)) {}

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    core::GradientComputed computed{.step = compute.step};
    computed.parts = trainer.finished_gradient();
    std::vector<std::span<float>> gradient;
    for (std::size_t s = computed.parts.size(); s < compute.parameters.size(); ++s) {
      const std::size_t size = size_of(compute.parameters[s]);
      const MutablePayload payload =
          compute.is_unsent(s) ? processing::take(processor_, size, pool_) : pool_.take(size);
      gradient.push_back(floats(payload));
      computed.parts.push_back({payload});
    }
    const auto on_final = [&](std::uint64_t offset) {
      for (std::uint32_t s = 0; compute.send_ahead && s < gradient.size(); ++s) {
        const std::size_t open = std::min(offset, gradient[s].size());
        compute.send_ahead(s, computed.parts[s].payload, open * sizeof(float));
        offset -= open;
      }
    };
    auto result = trainer.compute_gradient({seed_, compute.begin, compute.count, cancelled,
                                            on_final, &computed.failed_loss, partitions_},
                                           views_of(compute.parameters), gradient);
    const Result<double> norm = result.and_then(
        [&](const BatchResult& batch) { return checked_norm(batch, computed.parts); });
    if (!norm) {
      // Damaged data is a fault of this worker. The run must not skip the samples for it.
      const bool is_fatal = norm.error().code == Code::Corruption;
      (is_fatal ? computed.error : computed.problem) = to_string(norm.error());
      for (core::PushPart& part : computed.parts) part = {};
      return computed;
    }
    for (std::size_t s = 0; s < computed.parts.size();
         ++s) {  // A finished gradient may be on a GPU.
      Payload& payload = computed.parts[s].payload;
      if (!compute.is_unsent(s)) payload = processing::download(processor_, payload, pool_);
    }
    computed.loss = result->loss;
    computed.samples = compute.count;
    computed.norm = *norm;
    computed.took = result->took;
    computed.hyperparameters = std::move(result->hyperparameters);
    computed.reduction = result->reduction;
    computed.findings = std::move(result->findings);
    return computed;
  }

 private:
  // A mean of finite gradients may overflow. The servers would take that for a fault of this
  // machine.
  Result<double> checked_norm(const BatchResult& batch,
                              std::span<const core::PushPart> parts) const {
    std::vector<std::span<const float>> gradient;
    for (const core::PushPart& part : parts) gradient.push_back(floats(part.payload));
    const double squares = batch.squared_norm ? *batch.squared_norm
                                              : squares_of(processor_, gradient, tensors_).trained;
    if (std::isfinite(squares))
      return std::min(std::sqrt(squares), double{std::numeric_limits<float>::max()});
    return invalid("the gradient is not finite in float32",
                   "if training has diverged, lower the learning rate");
  }

  BufferPool& pool_;
  processing::Processor& processor_;
  std::uint64_t seed_;
  std::vector<Tensor> tensors_;
  std::vector<std::uint32_t> partitions_;
};

// Pushes one gradient for all samples that a step has in the partitions of the worker's group. The
// step cannot go without them, so a gradient that fails is an error.
class GroupEncoder final : public PlainEncoder {
 public:
  GroupEncoder(const EncoderOptions& options, const std::vector<std::uint32_t>& partitions)
      : PlainEncoder(options, partitions),
        share_(core::share_of(partitions, options.partition_sizes)) {}

  double share() const override { return share_; }

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    core::GradientComputed computed = PlainEncoder::make(trainer, compute, cancelled);
    if (!cancelled && computed.error.empty()) computed.error = computed.problem;
    return computed;
  }

 private:
  double share_;
};

Result<std::shared_ptr<GradientEncoder>> make_group_encoder(const EncoderOptions& options,
                                                            std::uint32_t slot) {
  const auto& groups = options.coding.partitions;
  if (slot >= groups.size() || groups[slot].empty() ||
      std::ranges::max(groups[slot]) >= options.partition_sizes.size()) {
    return invalid("the run's code is for other partitions");
  }
  const auto plain = std::make_shared<GroupEncoder>(options, groups[slot]);
  return with_tables(with_quantization(plain, options, groups[slot].front()), options);
}

// This merger takes the weighted mean of pushes without a code.
class PlainMerger final : public PushMerger {
 public:
  explicit PlainMerger(const protocol::Configure& configure) : size_(dense_count_of(configure)) {}

  Status check(const protocol::Push& push, const DenseValues& values, Version) override {
    const std::size_t bytes = values.plain_size();
    const std::size_t wanted = push.samples > 0 ? size_ * sizeof(float) : 0;
    if (bytes == wanted) return {};
    return invalid(cat("it has ", bytes, " bytes, this shard wants ", wanted));
  }

  Status merge(const protocol::Update& update, std::span<const HeldPush* const> pushes,
               const Take& take) override {
    if (update.weights.size() != pushes.size()) {
      return invalid("told to apply a push without a weight");
    }
    optim::Mean mean(size_, optim::weight_of(update.weight, update.largest));
    for (std::size_t i = 0; i < pushes.size(); ++i) {
      // A worker that lies may send its samples to some servers only. The others add zeros.
      if (update.weights[i] == 0 || size_of(pushes[i]->payload) == 0) continue;
      pushes[i]->values().add_to(mean, optim::weight_of(update.weights[i], update.largest));
    }
    if (size_ > 0) take(0, mean);
    return {};
  }

  bool uses_only_kernels() const override { return true; }

 private:
  std::size_t size_;
};

}  // namespace

Error no_code_for_tables(const std::string& code) {
  return {Code::InvalidArgument,
          cat("the gradient code '", code, "' cannot send the rows of a sparse table"),
          "use --sync bsp or --sync elastic_bsp, or make the table dense. On partitioned data, "
          "--code frc:s=1 takes tables too"};
}

Error no_lossy_pushes() {
  return {Code::InvalidArgument, "it is compressed, and the run's code needs exact pushes"};
}

void merge_hyperparameters(std::vector<protocol::Hyperparameters>& chosen,
                           std::span<const protocol::Hyperparameters> other,
                           std::optional<double> share) {
  for (std::size_t g = 0; g < other.size(); ++g) {
    if (g == chosen.size()) chosen.push_back(other[g]);
    std::vector<std::uint32_t> skipped;
    std::ranges::set_intersection(chosen[g].skipped, other[g].skipped, std::back_inserter(skipped));
    const float rate = chosen[g].rate;
    if (other[g].rate > rate) chosen[g] = other[g];
    if (share) chosen[g].rate = std::lerp(rate, other[g].rate, static_cast<float>(*share));
    chosen[g].skipped = std::move(skipped);
  }
}

std::vector<optim::Hyperparameters> for_optimizer(
    std::span<const protocol::Hyperparameters> groups) {
  std::vector<optim::Hyperparameters> converted;
  for (const auto& [rate, optimizer, skipped] : groups)
    converted.push_back({rate, optimizer, skipped});
  return converted;
}

std::optional<std::uint32_t> slot_in(const protocol::Coding& coding, WorkerId worker) {
  if (coding.ranks.empty()) {
    return worker.value < coding.workers ? std::optional(worker.value) : std::nullopt;
  }
  const auto found = std::ranges::find(coding.ranks, worker);
  if (found == coding.ranks.end()) return std::nullopt;
  return static_cast<std::uint32_t>(found - coding.ranks.begin());
}

std::uint32_t GradientEncoder::gradients(std::uint64_t, std::uint64_t) const { return 1; }

Result<Payload> GradientEncoder::more(std::uint32_t, const protocol::Extend&) { return Payload(); }

std::vector<std::span<const float>> views_of(const std::vector<Payload>& shards) {
  std::vector<std::span<const float>> views;
  views.reserve(shards.size());
  for (const Payload& shard : shards) views.push_back(floats(shard));
  return views;
}

optim::Squares squares_of(processing::Processor& processor, ConstShards shards,
                          std::span<const Tensor> tensors) {
  optim::Squares sum;
  std::uint64_t begin = 0;
  for (const std::span<const float> shard : shards) {
    const auto parts = parts_in(tensors, begin, begin + shard.size());
    const optim::Squares own = optim::measure(processor, optim::Mean(shard), parts);
    sum = {sum.trained + own.trained, sum.others + own.others};
    begin += shard.size();
  }
  return sum;
}

core::GradientComputed carry_out(const core::Compute& compute, Trainer& trainer,
                                 const std::atomic<bool>& cancelled) {
  try {
    trainer.offer_exact(compute.exact_parameters);
    return compute.encoder->make(trainer, compute, cancelled);
  } catch (const std::bad_alloc&) {
    return {.step = compute.step, .error = kNoMemory};
  }
}

core::MoreComputed carry_out(const core::ComputeMore& more) {
  core::MoreComputed computed{.server = more.server, .answer = {more.question.push}};
  try {
    const auto payload = more.encoder->more(more.server, more.question);
    if (payload) {
      computed.payload = *payload;
      computed.answer.norm = norm_of_payloads(std::array{core::PushPart{*payload}});
    } else {
      computed.error = to_string(payload.error());
    }
  } catch (const std::bad_alloc&) {
    computed.error = kNoMemory;
  }
  return computed;
}

std::shared_ptr<GradientEncoder> make_plain_encoder(const EncoderOptions& options) {
  return std::make_shared<PlainEncoder>(options);
}

Result<std::shared_ptr<GradientEncoder>> make_gradient_encoder(const EncoderOptions& options,
                                                               const CodeLibrary* codes) {
  if (options.coding.spec.empty())
    return with_tables(with_quantization(make_plain_encoder(options), options), options);
  if (codes == nullptr) return fail(no_codes(options.coding));
  const std::optional<std::uint32_t> slot = slot_in(options.coding, options.worker);
  if (!slot) return make_plain_encoder(options);  // It gets no step.
  if (options.coding.has_plain_pushes) return make_group_encoder(options, *slot);
  if (has_tables(options.tensors)) return fail(no_code_for_tables(options.coding.spec));
  return codes->encoder(options);
}

Result<std::unique_ptr<PushMerger>> make_push_merger(const protocol::Configure& configure,
                                                     const CodeLibrary* codes) {
  if (!configure.coding.needs_decoding())
    return with_tables(std::make_unique<PlainMerger>(configure), configure);
  if (!table_parts(configure.parts).empty()) return fail(no_code_for_tables(configure.coding.spec));
  if (codes == nullptr) return fail(no_codes(configure.coding));
  return codes->merger(configure);
}

const HeldPush* WorkerPushes::find(const PushId& push) const {
  const auto found = std::ranges::find(held, push, &HeldPush::push);
  return found == held.end() ? nullptr : &*found;
}

HeldPush* WorkerPushes::find(const PushId& push) {
  return const_cast<HeldPush*>(static_cast<const WorkerPushes*>(this)->find(push));
}

bool WorkerPushes::is_decided(const PushId& push) const {
  return last_decided && push <= *last_decided && find(push) == nullptr;
}

bool WorkerPushes::is_computing() const {
  if (!released) return false;
  const PushId push = push_of(*released);
  return !is_decided(push) && find(push) == nullptr;
}

}  // namespace paceline::parameter_server
