#include "paceline/cuda/gpu.h"

#include <algorithm>
#include <array>
#include <utility>

namespace paceline::cuda {
namespace {

// The codec needs megabytes of scratch memory for each team.
unsigned count_teams(const processing::Launch& launch, int multiprocessors) {
  constexpr std::size_t kTeamsPerMultiprocessor = 8;
  constexpr std::size_t kScratchPerMultiprocessor = std::size_t{1} << 18U;  // floats
  const std::size_t fitting = kScratchPerMultiprocessor / (launch.scratch_floats + 1);
  const std::size_t each = std::clamp<std::size_t>(fitting, 1, kTeamsPerMultiprocessor);
  return static_cast<unsigned>(
      std::min(launch.blocks, each * static_cast<std::size_t>(multiprocessors)));
}

Result<Handle> load_function(const Driver& driver, const CompiledKernel& kernel) {
  Handle module = nullptr;
  Handle function = nullptr;
  return driver.load_module(&module, kernel.binary.data())
      .and_then([&] { return driver.find_function(&function, module, kernel.entry.c_str()); })
      .map([&] { return function; });
}

}  // namespace

Gpu::Gpu(std::shared_ptr<const Context> context, std::vector<Handle> functions, Stream stream)
    : context_(std::move(context)),
      memory_(std::make_shared<Memory>(context_)),
      functions_(std::move(functions)),
      stream_(std::move(stream)) {}

Result<std::unique_ptr<Gpu>> Gpu::open(const GpuChoice& choice, const CompilerOptions& options) {
  const auto context = Context::open(choice);
  if (!context) return fail(context.error());
  const auto kernels = compile_kernels((*context)->properties(), options);
  if (!kernels) return fail(kernels.error());
  std::unique_ptr<Gpu> gpu;
  const Status loaded = (*context)->within([&]() -> Status {
    std::vector<Handle> functions;
    for (const CompiledKernel& kernel : *kernels) {
      const auto function = load_function((*context)->driver(), kernel);
      if (!function) return fail(function.error());
      functions.push_back(*function);
    }
    return Stream::make(*context).map([&](Stream stream) {
      gpu.reset(new Gpu(*context, std::move(functions), std::move(stream)));
    });
  });
  if (!loaded) return fail(loaded.error());
  return gpu;
}

Status Gpu::run(processing::AnyKernel kernel, const processing::Launch& launch) {
  const Operands operands(kernel, launch.blocks);
  return on_host(operands).and_then([&](std::vector<Operand> staged) {
    return compute(functions_[kernel.index()], operands, Staging(std::move(staged)), launch);
  });
}

Result<bool> Gpu::run_if_resident(processing::AnyKernel kernel, const processing::Launch& launch) {
  const Operands operands(kernel, launch.blocks);
  auto staged = on_host(operands);
  if (!staged) return fail(staged.error());
  if (staged->size() == operands.all().size()) return false;
  const bool is_transfer = std::holds_alternative<const kernels::Copy*>(kernel) && !staged->empty();
  const Status done = is_transfer ? transfer(staged->front(), operands)
                                  : compute(functions_[kernel.index()], operands,
                                            Staging(std::move(*staged)), launch);
  return done.map([] { return true; });
}

Result<std::vector<Operand>> Gpu::on_host(const Operands& operands) const {
  std::vector<Operand> found;
  for (const Operand& operand : operands.all()) {
    const Result<bool> is_resident = context_->holds(operand.bytes.data());
    if (!is_resident) return fail(is_resident.error());
    if (!*is_resident) found.push_back(operand);
  }
  return found;
}

// A copy between the host and the device needs no kernel.
Status Gpu::transfer(const Operand& host, const Operands& of_copy) {
  const std::span<std::byte> from = of_copy.all().front().bytes;
  const std::span<std::byte> to = of_copy.all().back().bytes;
  const MutexLock lock(mutex_);
  Stream* const stream = &stream_;  // The analysis of locks cannot see into a lambda.
  return context_->within([&] {
    const Status queued = host.access == Access::Read ? stream->upload(from, to.data())
                                                      : stream->download(from.data(), to);
    return queued.and_then([&] { return stream->finish(); });
  });
}

Status Gpu::compute(Handle function, const Operands& operands, const Staging& staging,
                    const processing::Launch& launch) {
  const unsigned teams = count_teams(launch, context_->properties().multiprocessors);
  std::size_t blocks = launch.blocks;
  std::size_t scratch_floats = launch.scratch_floats;
  const MutexLock lock(mutex_);
  if (Status ok = reserve_workspace(staging.size(), teams * scratch_floats * sizeof(float)); !ok)
    return ok;
  std::byte* const buffer = workspace_->bytes().data();
  std::byte* scratch = buffer + staging.size();
  staging.redirect(buffer);
  std::array<void*, 4> arguments{operands.kernel(), &blocks, static_cast<void*>(&scratch),
                                 &scratch_floats};
  Stream* const stream = &stream_;
  return context_->within([&]() -> Status {
    for (const auto& [host, offset] : staging.uploads()) {
      if (Status ok = stream->upload(host, buffer + offset); !ok) return ok;
    }
    Status launched = context_->driver().launch(function, teams, 1, 1, kTeamThreads, 1, 1, 0,
                                                stream->handle(), arguments.data(), nullptr);
    if (!launched) return launched;
    for (const auto& [host, offset] : staging.downloads()) {
      if (Status ok = stream->download(buffer + offset, host); !ok) return ok;
    }
    return stream->finish();
  });
}

// It grows in few steps, because freeing it waits for all of the script's kernels.
Status Gpu::reserve_workspace(std::size_t staged, std::size_t scratch) {
  const std::size_t size = staged + scratch;
  if (workspace_ && size_of(workspace_) >= size) return {};
  constexpr std::size_t kMinWorkspace = std::size_t{2} << 20U;
  constexpr std::size_t kUsualStaging = 5 * processing::kMaxStagedFloats;  // Bytes, with tables.
  workspace_ = nullptr;
  auto larger =
      memory_->take_workspace(std::max(size + size / 8, kMinWorkspace), staged > kUsualStaging);
  if (!larger) return fail(larger.error());
  workspace_ = std::move(*larger);
  return {};
}

}  // namespace paceline::cuda
