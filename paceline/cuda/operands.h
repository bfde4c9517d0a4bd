#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <type_traits>
#include <utility>
#include <vector>

#include "paceline/processing/kernel_list.h"

namespace paceline::cuda {

// With Write, the kernel sets each byte that anybody reads later.
enum class Access : std::uint8_t { Read, Write, Update };

// The bytes that a kernel uses through one of its pointers.
struct Operand {
  void* pointer = nullptr;  // Place of that pointer. It may point before `bytes`.
  std::span<std::byte> bytes;
  std::size_t alignment = 1;
  Access access = Access::Read;
};

// A copy of a kernel, and of its tables that have pointers. So a GPU may change each pointer.
class Operands {
 public:
  Operands(processing::AnyKernel kernel, std::size_t blocks);

  void* kernel() const { return kernel_; }
  std::span<const Operand> all() const { return operands_; }

  // ---- operands.cc describes each kernel with these ----

  // The kernel uses `count` values from index `first` on. A null pointer has no operand.
  template <typename Value, typename Pointer>
  void add_as(Pointer& pointer, std::size_t first, std::size_t count, Access access) {
    if (pointer == nullptr || count == 0) return;
    auto* const values = static_cast<Value*>(const_cast<void*>(static_cast<const void*>(pointer)));
    operands_.push_back({static_cast<void*>(&pointer),
                         std::as_writable_bytes(std::span(values + first, count)), alignof(Value),
                         access});
  }
  template <typename Value>
  void add(Value*& pointer, std::size_t first, std::size_t count, Access access) {
    add_as<std::remove_const_t<Value>>(pointer, first, count, access);
  }
  // Keeps the values alive as long as this object.
  template <typename Value>
  std::span<Value> own(std::vector<Value> values) {
    const auto owned = std::make_shared<std::vector<Value>>(std::move(values));
    owned_.push_back(owned);
    return *owned;
  }

 private:
  void* kernel_ = nullptr;
  std::vector<Operand> operands_;
  std::vector<std::shared_ptr<void>> owned_;
};

}  // namespace paceline::cuda
