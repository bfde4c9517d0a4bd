#include "paceline/trainers/libtorch/task.h"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <cstddef>
#include <map>
#include <mutex>
#include <new>
#include <optional>
#include <span>
#include <type_traits>
#include <utility>

#include <ATen/CPUGeneratorImpl.h>
#include <ATen/Context.h>
#include <ATen/Parallel.h>
#include <ATen/core/grad_mode.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/from_blob.h>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/os/library.h"
#include "paceline/processing/tensor_list.h"
#include "paceline/runtime/worker/worker_gpu.h"
#include "paceline/store/checkpoint.h"

namespace paceline::trainers {
namespace {

// ---- a model as a flat vector ----

// The names are those of safetensors.
const std::map<at::ScalarType, std::string>& type_names() {
  static const std::map<at::ScalarType, std::string> names{
      {at::kFloat, "F32"}, {at::kDouble, "F64"}, {at::kHalf, "F16"},  {at::kBFloat16, "BF16"},
      {at::kLong, "I64"},  {at::kInt, "I32"},    {at::kShort, "I16"}, {at::kChar, "I8"},
      {at::kByte, "U8"},   {at::kBool, "BOOL"}};
  return names;
}

// Only these tensors may be copied through their pointer.
bool is_plain(const at::Tensor& tensor) {
  return tensor.is_cpu() && tensor.layout() == at::kStrided && tensor.scalar_type() == at::kFloat &&
         tensor.is_contiguous();
}

// A kernel may also use a tensor on the processor's GPU, once that has ended its queued work.
bool is_for_kernels(const at::Tensor& tensor) {
  if (tensor.is_cpu()) return is_plain(tensor);
  return tensor.layout() == at::kStrided && tensor.scalar_type() == at::kFloat &&
         tensor.is_contiguous() && runtime::live_processor().is_on_device(tensor.const_data_ptr());
}

// LibTorch has no const tensors, so the caller must not write to a view of const values.
at::Tensor view_of(std::span<const float> values, at::IntArrayRef sizes) {
  return at::from_blob(const_cast<float*>(values.data()), sizes, at::kFloat);
}

void write(std::span<const float> values, const at::Tensor& to) {
  if (is_plain(to)) {
    std::copy_n(values.data(), values.size(), to.mutable_data_ptr<float>());
  } else {
    const at::Tensor view = view_of(values, to.sizes());
    to.copy_(to.is_floating_point() ? view : view.round());
  }
}

void read(const at::Tensor& from, std::span<float> values) {
  if (is_plain(from)) {
    std::copy_n(from.const_data_ptr<float>(), values.size(), values.begin());
  } else {
    view_of(values, from.sizes()).copy_(from);
  }
}

// Returns whether the tensor already holds these values, compared in float32.
bool holds(const at::Tensor& tensor, std::span<const float> values) {
  if (is_plain(tensor)) return false;  // A copy is exact here, so we skip the comparison.
  std::vector<float> have(values.size());
  read(tensor, have);
  return std::ranges::equal(have, values);
}

// Fills `to` with the values of the shards from index `begin` on.
void copy_out(std::span<const std::span<const float>> shards, std::size_t begin,
              std::span<float> to) {
  for (const std::span<const float> shard : shards) {
    const std::size_t from = std::min(begin, shard.size());
    const std::size_t count = std::min(to.size(), shard.size() - from);
    processing::copy(runtime::live_processor(), shard.subspan(from, count), to.first(count));
    begin -= from;
    to = to.subspan(count);
  }
}

std::uint64_t total(const auto& shards) {
  std::uint64_t size = 0;
  for (const auto& shard : shards) size += shard.size();
  return size;
}

// Presents all tensors of a model as one float32 vector: trained tensors, then buffers, then frozen
// tensors. Each tensor is in its logical order, whatever its memory format. Shards may cut the
// vector anywhere. The methods throw LibTorch's exceptions.
class FlatModel {
 public:
  explicit FlatModel(const std::vector<NamedTensor>& tensors) {
    std::map<const void*, std::size_t> places;  // by address
    for (const NamedTensor& tensor : tensors) {
      if (tensor.value.defined()) add(tensor, places);
    }
    std::ranges::stable_sort(parts_, {}, [](const Part& part) { return part.what.kind; });
    for (Part& part : parts_) {
      part.begin = size_;
      size_ += part.what.size();
      if (part.what.kind == TensorKind::Buffer) part.before.resize(part.what.size());
    }
  }

  std::uint64_t size() const { return size_; }

  std::vector<Tensor> tensors() const {
    std::vector<Tensor> tensors;
    for (const Part& part : parts_) tensors.push_back(part.what);
    return tensors;
  }

  std::vector<float> get() const {
    const at::NoGradGuard no_grad;
    std::vector<float> flat(size_);
    for (const Part& part : parts_) {
      read(part.value, std::span(flat).subspan(part.begin, part.what.size()));
    }
    return flat;
  }

  // Loads the values into the model and drops the gradients.
  void set(std::span<const std::span<const float>> shards) {
    PACELINE_CHECK(total(shards) == size_, "the vector is the model's");
    const at::NoGradGuard no_grad;
    for (Part& part : parts_) {
      const std::size_t size = part.what.size();
      if (part.what.kind == TensorKind::Trained) part.value.mutable_grad() = at::Tensor();
      if (is_for_kernels(part.value) && part.what.kind != TensorKind::Buffer) {
        copy_out(shards, part.begin, {part.value.mutable_data_ptr<float>(), size});
        continue;
      }
      copy_.resize(size);
      copy_out(shards, part.begin, copy_);
      const std::span<const float> values = copy_;
      if (part.what.kind == TensorKind::Trained) {
        write(values, part.value);
        continue;
      }
      // We do not write unchanged values, so that float32 does not round them.
      if (!holds(part.value, values)) write(values, part.value);
      if (part.what.kind == TensorKind::Buffer) read(part.value, part.before);
    }
  }

  // Floats at the start of the gradient that get_gradient() has yet to copy.
  std::uint64_t unread() const { return unread_ < parts_.size() ? parts_[unread_].begin : size_; }
  void begin_gradient() { unread_ = parts_.size(); }

  // Copies the gradient from its end. During the backward pass it stops at a tensor without one.
  // The gradient of a buffer is its value at set() minus its value now.
  void get_gradient(std::span<const std::span<float>> shards, bool is_complete) {
    PACELINE_CHECK(total(shards) == size_, "the vector is the model's");
    const at::NoGradGuard no_grad;
    for (; unread_ > 0; --unread_) {
      Part& part = parts_[unread_ - 1];
      const at::Tensor& gradient = part.value.grad();
      if (part.what.kind == TensorKind::Trained && !gradient.defined() && !is_complete) break;
      const processing::TensorView view{
          .values = float_gradient(part), .offset = part.begin, .count = part.what.size()};
      part.squares = processing::gather(runtime::live_processor(), {&view, 1}, shards)[0].squares;
    }
  }

  // See core::GradientResult.
  double squared_norm() const {
    double sum = 0;
    for (const Part& part : parts_) {
      if (part.what.kind == TensorKind::Trained || !std::isfinite(part.squares))
        sum += part.squares;
    }
    return sum;
  }

 private:
  struct Part {
    Tensor what;
    at::Tensor value;
    std::uint64_t begin = 0;         // in the flat vector
    std::vector<float> before = {};  // a buffer's values at the last set()
    double squares = 0;              // Of its last gradient.
  };

  // Returns the gradient in float32, or null for zeros. It lasts until the next call.
  float* float_gradient(const Part& part) {
    const at::Tensor& gradient = part.value.grad();
    const bool has_gradient = part.what.kind == TensorKind::Trained && gradient.defined();
    if (has_gradient && is_for_kernels(gradient)) return gradient.mutable_data_ptr<float>();
    if (!has_gradient && part.what.kind != TensorKind::Buffer) return nullptr;
    copy_.resize(part.what.size());
    if (has_gradient) {
      read(gradient.is_sparse() ? gradient.to_dense() : gradient, copy_);
      return copy_.data();
    }
    read(part.value, copy_);
    // An infinity that stays infinite has not changed.
    for (std::size_t i = 0; i < copy_.size(); ++i)
      copy_[i] = part.before[i] == copy_[i] ? 0 : part.before[i] - copy_[i];
    return copy_.data();
  }

  void add(const NamedTensor& tensor, std::map<const void*, std::size_t>& places) {
    const at::Tensor& value = tensor.value;
    if (value.numel() > 0) {
      const auto [same, is_new] = places.try_emplace(value.const_data_ptr(), parts_.size());
      if (!is_new) {
        Part& first = parts_[same->second];
        TORCH_CHECK(value.is_same(first.value), first.what.name, " and ", tensor.name,
                    " share memory but are two tensors; register one tensor under both names");
        first.what.aliases.push_back(tensor.name);
        return;
      }
    }
    const auto type = type_names().find(value.scalar_type());
    TORCH_CHECK(type != type_names().end(), tensor.name, " holds values of the type ",
                value.scalar_type(), ", which Paceline can neither train nor save");
    const TensorKind kind = tensor.is_buffer        ? TensorKind::Buffer
                            : value.requires_grad() ? TensorKind::Trained
                                                    : TensorKind::Frozen;
    parts_.push_back({.what = {.name = tensor.name,
                               .shape = {value.sizes().begin(), value.sizes().end()},
                               .kind = kind,
                               .saved_as = type->second},
                      .value = value});
  }

  std::vector<Part> parts_;
  std::size_t unread_ = 0;  // parts
  std::uint64_t size_ = 0;
  std::vector<float> copy_;  // scratch space for a tensor that spans shards, or needs a conversion
};

// ---- calls into LibTorch ----

void set_up_torch() {
  static std::once_flag once;
  std::call_once(once, [] {
    // Some GPU kernels have no deterministic form. They warn instead of failing.
    at::globalContext().setDeterministicAlgorithms(true, /*warn_only=*/true);
    // The deterministic mode fills new memory as a debugging aid. We overwrite that memory anyway.
    at::globalContext().setDeterministicFillUninitializedMemory(false);
  });
  // OpenMP keeps the thread count per thread. A new thread would begin with all processors.
  thread_local const bool alone = (at::set_num_threads(1), true);
  static_cast<void>(alone);
}

tl::unexpected<Error> torch_error(const std::string& doing, std::string text) {
  text.resize(std::min(text.find('\n'), text.size()));
  if (text.find("can't allocate memory") != std::string::npos) {
    return fail(Code::Refused, cat(doing, ": ", text),
                "use a smaller batch or model, or a machine with more memory");
  }
  return invalid(cat(doing, ": ", text), "check that model, loss and data fit together");
}

// Runs `call`; LibTorch's exceptions become errors.
template <typename Call>
auto at_border(const std::string& doing, Call call) -> Result<std::invoke_result_t<Call>> {
  try {
    return call();
  } catch (const c10::Error& error) {
    return torch_error(doing, error.what_without_backtrace());
  } catch (const std::bad_alloc&) {
    return fail(Code::Refused, cat(doing, ": out of memory"), "use a smaller batch or model");
  } catch (const std::exception& error) {
    return torch_error(doing, error.what());
  }
}

class TorchTask final : public core::GradientSource, public core::Evaluation {
 public:
  explicit TorchTask(Task task) : task_(std::move(task)), model_(task_.tensors) {
    if (!task_.loss) return;
    initial_ = model_.get();
    for (const NamedTensor& tensor : task_.tensors) {
      if (!tensor.value.defined() || tensor.value.is_cpu() || tensor.value.numel() == 0) continue;
      gpu_ = tensor.value.device();
      device_.address = tensor.value.const_data_ptr();
    }
    // LibTorch calls a hook as soon as a parameter has its gradient, between two layers of the
    // backward pass.
    for (const NamedTensor& tensor : task_.tensors) {
      if (!tensor.value.defined() || !tensor.value.requires_grad()) continue;
      const auto hook = [this, &tensor](const at::TensorBase&) { before_gradient(tensor.value); };
      hooks_.emplace_back(tensor.value, tensor.value.register_hook(hook));
    }
  }
  ~TorchTask() override {
    for (const auto& [tensor, hook] : hooks_) tensor.remove_hook(hook);
  }
  TorchTask(const TorchTask&) = delete;
  TorchTask& operator=(const TorchTask&) = delete;

  core::ModelDevice device() const override { return device_; }
  std::uint64_t parameter_count() const override { return model_.size(); }
  std::vector<Tensor> tensors() const override { return model_.tensors(); }
  void initial_parameters(std::span<float> parameters) override {
    std::ranges::copy(initial_, parameters.begin());
  }

  Result<core::GradientResult> gradient(const core::GradientTask& what) override {
    set_up_torch();
    cancelled_ = what.cancelled;
    auto result = at_border("computing a gradient", [&]() -> core::GradientResult {
      await_gpu();
      model_.set(what.parameters);
      if (task_.set_training) task_.set_training(true);
      seed_generators(what.seed);
      std::vector<std::int64_t> samples(what.samples.begin(), what.samples.end());
      const auto count = static_cast<std::int64_t>(samples.size());
      const at::Tensor loss = task_.loss(at::from_blob(samples.data(), {count}, at::kLong).clone());
      TORCH_CHECK(loss.defined() && loss.numel() == 1, "the loss must be a scalar, the mean");
      stop_if_cancelled();
      model_.begin_gradient();
      // A GPU calls the hooks on a thread of its own, and each copy would stall its queue.
      const bool overlaps = what.on_final && loss.is_cpu() && !gpu_;
      backward_ = {.task = overlaps ? &what : nullptr, .announced = model_.size()};
      loss.backward();
      await_gpu();
      model_.get_gradient(what.gradient, true);
      runtime::share_model_gpu();
      return {.loss = loss.item<float>(), .squared_norm = model_.squared_norm()};
    });
    backward_ = {};
    cancelled_ = nullptr;
    return result;
  }

  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    set_up_torch();
    return at_border("evaluating", [&] {
      const at::NoGradGuard no_grad;
      model_.set({&parameters, 1});
      if (task_.set_training) task_.set_training(false);
      return task_.evaluate();
    });
  }

 private:
  // Lets the gradients of the later layers leave. If a tensor gets a second gradient, as in a
  // nested backward pass, those may change too, and the push starts again after the pass.
  void before_gradient(const at::Tensor& tensor) {
    constexpr std::uint64_t kBucket = 1U << 18U;  // floats
    stop_if_cancelled();
    if (backward_.task == nullptr) return;
    if (tensor.grad().defined()) {
      model_.begin_gradient();
      return std::exchange(backward_, {}).task->on_final(model_.size());
    }
    model_.get_gradient(backward_.task->gradient, false);
    if (backward_.announced - model_.unread() < kBucket) return;
    backward_.announced = model_.unread();
    backward_.task->on_final(backward_.announced);
  }

  // The processor's kernels have a stream of their own. A blocking copy waits for LibTorch's.
  void await_gpu() const {
    if (gpu_ && runtime::live_processor().gpu() != nullptr)
      static_cast<void>(at::empty({1}, *gpu_).cpu());
  }

  void seed_generators(std::uint64_t seed) const {
    at::Generator(at::detail::getDefaultCPUGenerator()).set_current_seed(seed);
    // A third party's device need not have a generator.
    if (gpu_ && !gpu_->is_privateuseone())
      at::Generator(at::globalContext().defaultGenerator(*gpu_)).set_current_seed(seed);
  }

  void stop_if_cancelled() const {
    TORCH_CHECK(cancelled_ == nullptr || !*cancelled_, "the gradient was cancelled");
  }

  struct Backward {
    const core::GradientTask* task = nullptr;  // Null unless a push overlaps the running pass.
    std::uint64_t announced = 0;               // Last offset that on_final has got.
  };

  Task task_;
  std::optional<at::Device> gpu_;  // The model's device, unless that is the CPU.
  core::ModelDevice device_{
      .torch_folder = os::folder_of_library(reinterpret_cast<const void*>(&at::globalContext))};
  Backward backward_;
  FlatModel model_;
  std::vector<float> initial_;
  std::vector<std::pair<at::Tensor, unsigned>> hooks_;
  const std::atomic<bool>* cancelled_ = nullptr;  // of the gradient that is being computed
};

Result<std::unique_ptr<TorchTask>> make(Task task) {
  if (task.tensors.empty()) {
    return invalid("the task has no model", "see make_task");
  }
  return at_border("taking the model over",
                   [&] { return std::make_unique<TorchTask>(std::move(task)); });
}

}  // namespace

Result<Task> try_make(const std::function<Task()>& make) {
  return at_border("making the model and its data", make);
}

Result<std::unique_ptr<core::GradientSource>> make_source(Task task) {
  if (!task.loss || task.samples == 0) {
    return invalid("the task has no loss or no samples", "see make_task");
  }
  return make(std::move(task));
}

Result<std::unique_ptr<core::Evaluation>> make_evaluation(Task task) {
  if (!task.evaluate) task.evaluate = [] { return core::EvaluationResult{}; };
  task.loss = nullptr;  // This releases the training data.
  return make(std::move(task));
}

void load_tensors(const std::vector<NamedTensor>& tensors, const std::string& path) {
  auto saved = store::read_model(path);
  TORCH_CHECK(saved, to_string(saved.error()));
  const at::NoGradGuard no_grad;
  for (const NamedTensor& tensor : tensors) {
    const auto found = saved->tensors.find(tensor.name);
    TORCH_CHECK(found != saved->tensors.end(), path, " holds no ", tensor.name);
    const store::SavedModel::Entry& entry = found->second;
    const auto type =
        std::ranges::find(type_names(), entry.type, [](const auto& t) { return t.second; });
    TORCH_CHECK(type != type_names().end() && tensor.value.sizes() == entry.shape &&
                    entry.bytes.size() == static_cast<std::size_t>(tensor.value.numel()) *
                                              c10::elementSize(type->first),
                tensor.name, " has another shape or type in ", path);
    tensor.value.copy_(
        at::from_blob(const_cast<std::byte*>(entry.bytes.data()), entry.shape, type->first));
  }
}

}  // namespace paceline::trainers
