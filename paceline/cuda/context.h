#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "paceline/cuda/driver.h"

namespace paceline::cuda {

// The number lets us compare addresses of different allocations.
inline std::uintptr_t number_of(const void* address) {
  return reinterpret_cast<std::uintptr_t>(address);
}

// Names a GPU by an address in its memory, or else by its UUID. Without both it names the first.
struct GpuChoice {
  const void* address = nullptr;
  std::string uuid = {};
};

struct Properties {
  std::string name;
  std::string uuid;      // Hexadecimal. It does not depend on CUDA_VISIBLE_DEVICES.
  int architecture = 0;  // 90 stands for the compute capability 9.0.
  int multiprocessors = 0;
  int driver_major = 0;  // Newest version of CUDA that the driver runs.
};

struct MemoryInfo {  // bytes
  std::size_t free = 0;
  std::size_t total = 0;
};

// The primary context of one GPU, which PyTorch uses too. Any thread may call its methods.
class Context {
 public:
  static Result<std::shared_ptr<const Context>> open(const GpuChoice& choice);

  const Driver& driver() const { return driver_; }
  const Properties& properties() const { return properties_; }
  Result<bool> holds(const void* address) const;
  // Returns the bytes up to the end of the address's allocation, or 0 if the GPU does not hold it.
  Result<std::size_t> bytes_held_from(const void* address) const;
  Result<MemoryInfo> memory() const;
  // Calls `work` with this context. The calling thread then gets its own back.
  Status within(const std::function<Status()>& work) const;

 private:
  Context(const Driver& driver, int ordinal) : driver_(driver), ordinal_(ordinal) {}

  Driver driver_;
  int ordinal_;
  std::shared_ptr<void> handle_;  // Its end frees the context's memory, unless PyTorch holds it.
  Properties properties_;
};

}  // namespace paceline::cuda
