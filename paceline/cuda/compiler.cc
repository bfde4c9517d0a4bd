#include "paceline/cuda/compiler.h"

#include <array>
#include <future>
#include <typeinfo>
#include <utility>

#include <boost/core/demangle.hpp>
#include <boost/mp11/algorithm.hpp>

#include "paceline/base/hash.h"
#include "paceline/kernels/codec.h"
#include "paceline/kernels/tensors.h"
#include "paceline/kernels/update.h"
#include "paceline/kernels/vectors.h"
#include "paceline/processing/kernel_list.h"
#include "paceline/store/run_folder.h"

namespace paceline::cuda {
namespace {

std::vector<std::string> kernel_names() {
  std::vector<std::string> names;
  boost::mp11::mp_for_each<processing::AnyKernel>([&]<typename Kernel>(const Kernel*) {
    const std::string name = boost::core::demangle(typeid(Kernel).name());
    names.push_back(name.substr(name.rfind(':') + 1));
  });
  return names;
}

// Two teams for each multiprocessor leave a thread 128 registers.
std::string source_of(const std::string& kernel) {
  std::string source = "#define PACELINE_CUDA\n";
  for (const Header& header : kernel_headers()) source += cat("#include \"", header.name, "\"\n");
  return cat(source, "using namespace paceline::kernels;\n",
             "extern \"C\" __global__ void __launch_bounds__(", kTeamThreads, ", 2) paceline_",
             kernel, "(", kernel, " kernel, Index blocks, float* scratch, Index floats) {\n",
             "  run_blocks(kernel, blocks, scratch, floats);\n}\n");
}

Result<std::string> read_text(Handle program, const Function<Handle, std::size_t*>& measure,
                              const Function<Handle, char*>& read) {
  std::size_t size = 0;
  if (const Status measured = measure(program, &size); !measured) return fail(measured.error());
  std::string text(size, '\0');
  return read(program, text.data()).map([&] { return text; });
}

class Compiler {
 public:
  Compiler(Nvrtc nvrtc, std::filesystem::path cache)
      : nvrtc_(std::move(nvrtc)),
        target_(cat("--gpu-architecture=sm_", nvrtc_.architecture)),
        cache_(std::move(cache)) {}

  // A file of the cache has the SHA-256 of the binary, and then the binary.
  Result<std::string> binary_of(const std::string& source) const {
    if (cache_.empty()) return compile(source);
    const std::string key = key_of(source);
    const std::filesystem::path file = cache_ / key;
    if (const auto stored = store::read_file(file); stored && stored->size() > key.size()) {
      std::string binary = stored->substr(key.size());
      if (stored->starts_with(sha256_hex(binary))) return binary;
    }
    return compile(source).map([&](std::string binary) {
      std::error_code error;  // Without a cache, each process compiles.
      std::filesystem::create_directories(cache_, error);
      static_cast<void>(store::write_file(file, sha256_hex(binary) + binary));
      return binary;
    });
  }

 private:
  // A fused multiplication and addition would round differently from the CPU.
  std::array<const char*, 4> flags() const {
    return {target_.c_str(), "--std=c++20", "--fmad=false", "--device-as-default-execution-space"};
  }

  std::string key_of(const std::string& source) const {
    Sha256 hash;
    hash.update(nvrtc_.version + source);
    for (const char* flag : flags()) hash.update(flag);
    for (const Header& header : kernel_headers()) hash.update(header.text);
    return hash.hex();
  }

  Result<std::string> compile(const std::string& source) const {
    std::vector<const char*> names;
    std::vector<const char*> texts;
    for (const Header& header : kernel_headers()) {
      names.push_back(header.name);
      texts.push_back(header.text);
    }
    Handle program = nullptr;
    const Status created =
        nvrtc_.create(&program, source.c_str(), "kernel.cu", static_cast<int>(names.size()),
                      texts.data(), names.data());
    if (!created) return fail(created.error());
    Result<std::string> binary =
        nvrtc_.compile(program, static_cast<int>(flags().size()), flags().data()).and_then([&] {
          return read_text(program, nvrtc_.binary_size, nvrtc_.binary);
        });
    if (!binary) {
      const std::string log = read_text(program, nvrtc_.log_size, nvrtc_.log).value_or("");
      binary.error().what += cat(": ", log.substr(0, log.find_first_of("\n\0", 0, 2)));
    }
    static_cast<void>(nvrtc_.destroy(&program));
    return binary;
  }

  Nvrtc nvrtc_;
  std::string target_;
  std::filesystem::path cache_;
};

}  // namespace

Result<std::vector<CompiledKernel>> compile_kernels(const Nvrtc& nvrtc,
                                                    const std::filesystem::path& cache) {
  const Compiler compiler(nvrtc, cache);
  std::vector<CompiledKernel> kernels;
  std::vector<std::future<Result<std::string>>> binaries;
  for (const std::string& name : kernel_names()) {
    kernels.push_back({cat("paceline_", name)});
    binaries.push_back(std::async(&Compiler::binary_of, &compiler, source_of(name)));
    if (binaries.size() == 1) binaries.front().wait();  // NVRTC sets itself up in its first call.
  }
  for (std::size_t i = 0; i < kernels.size(); ++i) {
    auto binary = binaries[i].get();
    if (!binary) return fail(binary.error());
    kernels[i].binary = std::move(*binary);
  }
  return kernels;
}

}  // namespace paceline::cuda
