#include "paceline/cuda/gpu.h"

#include <algorithm>
#include <array>
#include <utility>

#include "paceline/os/peer_memory.h"
#include "paceline/os/shared_memory.h"

namespace paceline::cuda {
namespace {

// The codec needs megabytes of scratch memory for each team, by its largest piece. So all teams
// together have a budget, which follows the size of the GPU and that of the launch.
std::size_t count_teams(const processing::Launch& launch, std::size_t multiprocessors) {
  constexpr std::size_t kTeamsPerMultiprocessor = 8;
  constexpr std::size_t kScratchPerMultiprocessor = std::size_t{1} << 19U;  // floats
  const std::size_t budget = std::clamp(2 * launch.floats, kScratchPerMultiprocessor,
                                        multiprocessors * kScratchPerMultiprocessor);
  return std::clamp<std::size_t>(
      budget / std::max<std::size_t>(launch.scratch_floats, 1), 1,
      std::min(launch.blocks, kTeamsPerMultiprocessor * multiprocessors));
}

Result<Handle> load_function(const Driver& driver, const CompiledKernel& kernel) {
  Handle module = nullptr;
  Handle function = nullptr;
  return driver.load_module(&module, kernel.binary.data())
      .and_then([&] { return driver.find_function(&function, module, kernel.entry.c_str()); })
      .map([&] { return function; });
}

}  // namespace

Gpu::Gpu(std::shared_ptr<const Context> context, std::string compiler,
         std::vector<Handle> functions, Stream stream)
    : context_(std::move(context)),
      memory_(std::make_shared<Memory>(context_)),
      compiler_(std::move(compiler)),
      functions_(std::move(functions)),
      stream_(std::move(stream)) {}

Result<std::unique_ptr<Gpu>> Gpu::open(const GpuChoice& choice, const CompilerOptions& options) {
  const auto context = Context::open(choice);
  if (!context) return fail(context.error());
  const auto nvrtc = Nvrtc::load((*context)->properties(), options.torch_folder);
  if (!nvrtc) return fail(nvrtc.error());
  const auto kernels = compile_kernels(*nvrtc, options.cache);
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
      gpu.reset(new Gpu(*context, nvrtc->describe(), std::move(functions), std::move(stream)));
    });
  });
  if (!loaded) return fail(loaded.error());
  return gpu;
}

Status Gpu::run(processing::AnyKernel kernel, const processing::Launch& launch) {
  const Operands operands(kernel, launch.blocks);
  return operands_on_host(operands, *context_).and_then([&](std::vector<Operand> staged) {
    return compute(functions_[kernel.index()], operands, Staging(std::move(staged)), launch);
  });
}

Result<bool> Gpu::run_if_resident(processing::AnyKernel kernel, const processing::Launch& launch) {
  const Operands operands(kernel, launch.blocks);
  auto staged = operands_on_host(operands, *context_);
  if (!staged) return fail(staged.error());
  if (staged->size() == operands.all().size()) return false;
  const bool is_transfer = std::holds_alternative<const kernels::Copy*>(kernel) && !staged->empty();
  const Status done = is_transfer ? transfer(staged->front(), operands)
                                  : compute(functions_[kernel.index()], operands,
                                            Staging(std::move(*staged)), launch);
  return done.map([] { return true; });
}

Pinning Gpu::try_pinning() {
  constexpr std::size_t kSize = std::size_t{2} << 20U;
  const auto own = os::SharedMemory::make(kSize);
  if (!own) return {};
  const Payload mapped = os::map_shared(own->share(), kSize).value_or(nullptr);
  const MutexLock lock(mutex_);
  const Stream* const stream = &stream_;
  Pinning pinning;
  static_cast<void>(context_->within([&]() -> Status {
    pinning = {stream->first_run(own->bytes()).is_pinned,
               mapped && stream->first_run(mapped->bytes()).is_pinned};
    return {};
  }));
  return pinning;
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
  std::size_t teams =
      count_teams(launch, static_cast<std::size_t>(context_->properties().multiprocessors));
  const std::size_t team_bytes = launch.scratch_floats * sizeof(float);
  const MutexLock lock(mutex_);
  const auto staged = staged_.reserve(staging.size(), staging.size());
  if (!staged) return fail(staged.error());
  const auto granted = scratch_.reserve(team_bytes, teams * team_bytes);
  if (!granted) return fail(granted.error());
  if (team_bytes > 0) teams = std::min(teams, granted->size() / team_bytes);

  std::byte* const buffer = staged->data();
  staging.redirect(buffer);
  std::size_t blocks = launch.blocks;
  std::byte* scratch = granted->data();
  std::size_t scratch_floats = launch.scratch_floats;
  std::array<void*, 4> arguments{operands.kernel(), &blocks, static_cast<void*>(&scratch),
                                 &scratch_floats};
  Stream* const stream = &stream_;
  return context_->within([&]() -> Status {
    for (const auto& [host, offset] : staging.uploads()) {
      if (Status ok = stream->upload(host, buffer + offset); !ok) return ok;
    }
    Status launched =
        context_->driver().launch(function, static_cast<unsigned>(teams), 1, 1, kTeamThreads, 1, 1,
                                  0, stream->handle(), arguments.data(), nullptr);
    if (!launched) return launched;
    for (const auto& [host, offset] : staging.downloads()) {
      if (Status ok = stream->download(buffer + offset, host); !ok) return ok;
    }
    return stream->finish();
  });
}

}  // namespace paceline::cuda
