// A PyTorch device for tests. Its memory is the host's, and the CPU's kernels do its work. But it
// refuses what a GPU refuses, and reports each transfer. sim_device.py loads it.

#include <cstring>
#include <memory>

#include <ATen/EmptyTensor.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <ATen/native/CPUFallback.h>
#include <ATen/ops/from_blob.h>
#include <c10/core/impl/alloc_cpu.h>
#include <torch/library.h>

namespace {

constexpr c10::DeviceType kType = c10::DeviceType::PrivateUse1;
constexpr c10::DispatchKeySet kKeys(c10::DispatchKey::PrivateUse1);

// A copy from or to pinned memory that nobody has waited for yet.
struct OpenCopy {
  at::Tensor host;
  at::Tensor values;
  bool is_download;
};

using Listener = void (*)(const char* kind, std::size_t bytes, bool blocks, OpenCopy* copy);
Listener listener = nullptr;
thread_local int open_kernels = 0;  // The copies inside a kernel are not transfers.

struct InKernel {
  InKernel() { ++open_kernels; }
  ~InKernel() { --open_kernels; }
};

void report(const char* kind, std::size_t bytes, bool blocks, OpenCopy* copy = nullptr) {
  if (listener != nullptr && open_kernels == 0 && bytes > 0) listener(kind, bytes, blocks, copy);
}

struct Memory final : c10::Allocator {
  void* (*take)(std::size_t) = &c10::alloc_cpu;
  void (*free)(void*) = &c10::free_cpu;

  c10::DataPtr allocate(std::size_t bytes) override {
    void* const data = take(bytes);
    return {data, data, free, {kType, 0}};
  }
  void copy_data(void* to, const void* from, std::size_t bytes) const override {
    std::memcpy(to, from, bytes);
  }
} memory;

void free_pinned(void* data) { c10::free_cpu(data); }

struct PinnedMemory final : c10::Allocator {
  c10::DataPtr allocate(std::size_t bytes) override {
    void* const data = c10::alloc_cpu(bytes);
    return {data, data, &free_pinned, at::kCPU};
  }
  void copy_data(void* to, const void* from, std::size_t bytes) const override {
    std::memcpy(to, from, bytes);
  }
} pinned_memory;

// Each kernel has ended when its call returns. Only sim_device.py knows of streams.
struct Guard final : c10::impl::DeviceGuardImplInterface {
  c10::DeviceType type() const override { return kType; }
  c10::DeviceIndex deviceCount() const noexcept override { return 1; }
  c10::Device getDevice() const override { return {kType, 0}; }
  c10::Device exchangeDevice(c10::Device) const override { return getDevice(); }
  void setDevice(c10::Device) const override {}
  void uncheckedSetDevice(c10::Device) const noexcept override {}
  c10::Stream getStream(c10::Device) const override {
    return c10::Stream(c10::Stream::DEFAULT, getDevice());
  }
  c10::Stream exchangeStream(c10::Stream stream) const override { return stream; }
  void record(void**, const c10::Stream&, c10::DeviceIndex, c10::EventFlag) const override {}
  void block(void*, const c10::Stream&) const override {}
};

struct Hooks final : at::PrivateUse1HooksInterface {
  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return true; }
  bool hasPrimaryContext(c10::DeviceIndex) const override { return true; }
  c10::Allocator* getPinnedMemoryAllocator() const override { return &pinned_memory; }
};

at::Tensor empty(c10::IntArrayRef size, std::optional<at::ScalarType> type,
                 std::optional<at::Layout>, std::optional<at::Device>, std::optional<bool>,
                 std::optional<at::MemoryFormat> format) {
  return at::detail::empty_generic(size, &memory, kKeys, c10::dtype_or_default(type), format);
}

at::Tensor empty_strided(c10::IntArrayRef size, c10::IntArrayRef stride,
                         std::optional<at::ScalarType> type, std::optional<at::Layout>,
                         std::optional<at::Device>, std::optional<bool>) {
  return at::detail::empty_strided_generic(size, stride, &memory, kKeys,
                                           c10::dtype_or_default(type));
}

at::Tensor on_host(const at::Tensor& tensor) {
  return at::from_blob(tensor.data_ptr(), tensor.sizes(), tensor.strides(),
                       tensor.options().device(at::kCPU));
}

// A kernel works in the device's memory, because batch norm writes to arguments without saying so.
std::vector<at::Tensor> lend(at::TensorList tensors) {
  std::vector<at::Tensor> lent;
  for (const at::Tensor& each : tensors) {
    lent.push_back(each.is_cpu() || each.numel() <= 1 ? each.cpu() : on_host(each));
  }
  return lent;
}

at::Tensor copy(const at::Tensor& from, const at::Tensor& to, bool non_blocking) {
  on_host(to).copy_(on_host(from));
  if (from.is_cpu() == to.is_cpu() || open_kernels > 0 || to.numel() == 0) return to;
  const at::Tensor& host = to.is_cpu() ? to : from;
  const bool is_pinned = host.storage().data_ptr().get_deleter() == &free_pinned;
  OpenCopy* open = nullptr;
  if (non_blocking && is_pinned && host.is_contiguous()) {
    open = new OpenCopy{host, on_host(host).clone(), to.is_cpu()};
    if (to.is_cpu()) std::memset(to.data_ptr(), 0xFF, to.nbytes());
  }
  const bool blocks = !non_blocking || (to.is_cpu() && !is_pinned);
  report(to.is_cpu() ? "to host" : "to device", to.nbytes(), blocks, open);
  return to;
}

at::Tensor resize_and_copy(const at::Tensor& from, const at::Tensor& to) {
  if (from.sizes() != to.sizes()) to.resize_(from.sizes());
  return copy(from, to, false);
}

// The CPU's kernel needs no copy if it changes only sizes, strides or the storage.
void reshape(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  op.redispatchBoxed(c10::DispatchKeySet(c10::DispatchKey::CPU), stack);
}

// CUDA takes only scalars and indices from the host.
void refuse_host(const std::string& op, const c10::IValue& value) {
  if (value.isTensorList()) {
    for (const c10::IValue& each : value.toListRef()) refuse_host(op, each);
  } else if (value.isTensor() && value.toTensor().defined()) {
    TORCH_CHECK(!value.toTensor().is_cpu() || value.toTensor().dim() == 0,
                "Expected all tensors to be on the same device, but ", op, " got sim and cpu");
  }
  TORCH_CHECK(!value.isGenerator(), op, " on sim got a generator of the cpu");
}

void compute(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  const std::string& name = op.schema().name();
  for (const c10::IValue& each : torch::jit::last(*stack, op.schema().arguments().size())) {
    refuse_host(name, each);
  }
  if (name == "aten::_local_scalar_dense" || name == "aten::equal" || name == "aten::nonzero") {
    report("value", 1, true);
  }
  const InKernel guard;
  at::native::cpu_fallback(op, stack);
}

// So `module.to()` keeps the parameters, and replaces only their data, as it does for a GPU.
bool takes_data_of(const at::Tensor&, const at::Tensor&) { return true; }

}  // namespace

C10_REGISTER_GUARD_IMPL(PrivateUse1, Guard);

TORCH_LIBRARY_IMPL(_, PrivateUse1, library) {
  library.fallback(torch::CppFunction::makeFromBoxedFunction<&compute>());
}

TORCH_LIBRARY_IMPL(aten, PrivateUse1, library) {
  library.impl("empty.memory_format", &empty);
  library.impl("empty_strided", &empty_strided);
  library.impl("_has_compatible_shallow_copy_type", &takes_data_of);
  library.impl("_to_cpu", &lend);
  library.impl("_copy_from", &copy);
  library.impl("_copy_from_and_resize", &resize_and_copy);
  for (const char* name :
       {"as_strided", "view", "_reshape_alias", "unfold", "resize_", "set_.source_Tensor",
        "set_.source_Storage", "set_.source_Storage_storage_offset"}) {
    library.impl(name, torch::CppFunction::makeFromBoxedFunction<&reshape>());
  }
  // These would look for a vendor's kernel, and never reach the fallback.
  for (const char* name : {"convolution", "convolution_backward", "native_layer_norm"}) {
    library.impl(name, torch::CppFunction::makeFromBoxedFunction<&compute>());
  }
}

// Returns false if the host has changed the source of the copy too early.
extern "C" bool sim_device_finish(OpenCopy* open) {
  const std::unique_ptr<OpenCopy> copy(open);
  void* const host = copy->host.data_ptr();
  if (copy->is_download) std::memcpy(host, copy->values.data_ptr(), copy->host.nbytes());
  return std::memcmp(host, copy->values.data_ptr(), copy->host.nbytes()) == 0;
}

extern "C" void sim_device_use_memory(void* (*take)(std::size_t), void (*free)(void*)) {
  memory.take = take;
  memory.free = free;
}

extern "C" void sim_device_start(Listener on_transfer) {
  listener = on_transfer;
  c10::SetAllocator(kType, &memory);
  at::RegisterPrivateUse1HooksInterface(new Hooks);
}
