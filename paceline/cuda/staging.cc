#include "paceline/cuda/staging.h"

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <utility>

namespace paceline::cuda {
namespace {

std::size_t aligned(std::size_t offset) {
  constexpr std::size_t kAlignment = 256;
  return (offset + kAlignment - 1) / kAlignment * kAlignment;
}

std::uintptr_t number_of(const void* address) { return reinterpret_cast<std::uintptr_t>(address); }

// The operands come in the order of their addresses.
void append(std::vector<Staging::Transfer>& transfers, const Staging::Transfer& next) {
  if (!transfers.empty()) {
    auto& [host, offset] = transfers.back();
    const std::size_t distance = number_of(next.host.data()) - number_of(host.data());
    if (distance <= host.size() && next.offset == offset + distance) {
      host = {host.data(), std::max(host.size(), distance + next.host.size())};
      return;
    }
  }
  transfers.push_back(next);
}

}  // namespace

Staging::Staging(std::vector<Operand> operands) : operands_(std::move(operands)) {
  std::ranges::sort(operands_, {},
                    [](const Operand& each) { return number_of(each.bytes.data()); });
  std::uintptr_t end = 0;  // Of the operands so far. The buffer has that byte at `size_`.
  for (const Operand& operand : operands_) {
    const std::uintptr_t begin = number_of(operand.bytes.data());
    // A tensor that maps a file may begin at any byte, and a GPU needs aligned values.
    if (begin > end || (begin == end && size_ % operand.alignment != 0)) {
      size_ = aligned(size_);
      end = begin;
    }
    const std::size_t offset = offsets_.emplace_back(size_ - (end - begin));
    size_ = std::max(size_, offset + operand.bytes.size());
    end = std::max(end, begin + operand.bytes.size());
    if (operand.access != Access::Write) append(uploads_, {operand.bytes, offset});
    if (operand.access != Access::Read) append(downloads_, {operand.bytes, offset});
  }
  size_ = aligned(size_);
}

void Staging::redirect(std::byte* buffer) const {
  for (std::size_t i = 0; i < operands_.size(); ++i) {
    std::uintptr_t pointer = 0;
    std::memcpy(&pointer, operands_[i].pointer, sizeof pointer);
    pointer += number_of(buffer) + offsets_[i] - number_of(operands_[i].bytes.data());
    std::memcpy(operands_[i].pointer, &pointer, sizeof pointer);
  }
}

}  // namespace paceline::cuda
