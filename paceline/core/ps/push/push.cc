#include "paceline/core/ps/push/push.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <new>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/core/ps/push/codes.h"
#include "paceline/core/ps/push/plain_push.h"

namespace paceline::core::ps {
namespace {

constexpr const char* kNoMemory =
    "the machine has no more memory: fewer workers or a smaller model need less";

Error no_codes(const protocol::Coding& coding) {
  return {Code::InvalidArgument,
          cat("the run has the gradient code '", coding.spec, "', and this program knows no codes"),
          "use the same build of Paceline in every process of the run"};
}

}  // namespace

protocol::OptimizerConfig to_protocol(const optim::OptimizerConfig& config) {
  return {config.name,  config.momentum, config.nesterov, config.weight_decay,
          config.beta1, config.beta2,    config.eps};
}

optim::OptimizerConfig from_protocol(const protocol::OptimizerConfig& optimizer) {
  return {optimizer.name,  optimizer.momentum, optimizer.nesterov, optimizer.weight_decay,
          optimizer.beta1, optimizer.beta2,    optimizer.eps};
}

std::optional<std::uint32_t> slot_in(const protocol::Coding& coding, WorkerId worker) {
  if (coding.ranks.empty()) {
    return worker.value < coding.workers ? std::optional(worker.value) : std::nullopt;
  }
  const auto found = std::ranges::lower_bound(coding.ranks, worker);
  if (found == coding.ranks.end() || *found != worker) return std::nullopt;
  return static_cast<std::uint32_t>(found - coding.ranks.begin());
}

std::uint32_t PushMaker::gradients(std::uint64_t, std::uint64_t) const { return 1; }

Result<Payload> PushMaker::more(std::uint32_t, const protocol::Extend&) { return Payload(); }

std::vector<std::span<const float>> views_of(const std::vector<Payload>& shards) {
  std::vector<std::span<const float>> views;
  views.reserve(shards.size());
  for (const Payload& shard : shards) views.push_back(floats(shard));
  return views;
}

double norm_of(ConstShards shards, std::span<const Tensor> tensors) {
  double sum = 0;
  std::span<const float> rest;
  for (const Tensor& tensor : tensors) {
    for (std::size_t left = tensor.size(); left > 0 && !(rest.empty() && shards.empty());) {
      if (rest.empty()) rest = std::exchange(shards, shards.subspan(1)).front();
      const std::size_t count = std::min(left, rest.size());
      if (tensor.kind == TensorKind::Trained) sum += sum_of_squares(rest.first(count));
      rest = rest.subspan(count);
      left -= count;
    }
  }
  return std::isfinite(sum) ? std::sqrt(sum) : double{std::numeric_limits<float>::max()};
}

GradientComputed carry_out(const Compute& compute, Trainer& trainer,
                           const std::atomic<bool>& cancelled) {
  try {
    return compute.maker->make(trainer, compute, cancelled);
  } catch (const std::bad_alloc&) {
    return {.step = compute.step, .error = kNoMemory};
  }
}

MoreComputed carry_out(const ComputeMore& more) {
  MoreComputed computed{.server = more.server, .answer = {more.question.push, more.question.round}};
  try {
    const auto payload = more.maker->more(more.server, more.question);
    if (payload) {
      computed.payload = *payload;
    } else {
      computed.error = to_string(payload.error());
    }
  } catch (const std::bad_alloc&) {
    computed.error = kNoMemory;
  }
  return computed;
}

Result<std::shared_ptr<PushMaker>> make_push_maker(const MakerOptions& options,
                                                   const CodeLibrary* codes) {
  if (options.coding.spec.empty()) return make_plain_maker(options);
  if (codes == nullptr) return fail(no_codes(options.coding));
  if (!slot_in(options.coding, options.worker))
    return make_plain_maker(options);  // It gets no step.
  return codes->maker(options);
}

Result<std::unique_ptr<PushMerger>> make_push_merger(const protocol::Configure& configure,
                                                     const CodeLibrary* codes) {
  if (configure.coding.spec.empty()) return make_plain_merger(configure);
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

}  // namespace paceline::core::ps
