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

bool begins_before(const Operand& operand, std::uintptr_t end) {
  return number_of(operand.bytes.data()) < end;
}

bool touch(const Operand& first, const Operand& second) {
  return begins_before(second, number_of(first.bytes.data()) + first.bytes.size() + 1);
}

void sort_by_address(std::vector<Operand>& operands) {
  std::ranges::sort(operands, {}, [](const Operand& each) { return number_of(each.bytes.data()); });
}

}  // namespace

// A launch has thousands of operands, which are slices of few buffers. So it asks the driver once
// for each allocation of the device, and about both ends of each run on the host.
Result<std::vector<Operand>> operands_on_host(const Operands& operands, const Context& context) {
  std::vector<Operand> all(operands.all().begin(), operands.all().end());
  sort_by_address(all);
  std::vector<Operand> found;
  for (auto next = all.begin(); next != all.end();) {
    const auto held = context.bytes_held_from(next->bytes.data());
    if (!held) return fail(held.error());
    if (*held > 0) {
      const std::uintptr_t end = number_of(next->bytes.data()) + *held;
      while (next != all.end() && begins_before(*next, end)) ++next;
      continue;
    }
    auto last = next;
    while (last + 1 != all.end() && touch(last[0], last[1])) ++last;
    const Result<bool> ends_on_device = last != next ? context.holds(last->bytes.data()) : false;
    if (!ends_on_device) return fail(ends_on_device.error());
    if (*ends_on_device) last = next;
    found.insert(found.end(), next, last + 1);
    next = last + 1;
  }
  return found;
}

Staging::Staging(std::vector<Operand> operands) : operands_(std::move(operands)) {
  sort_by_address(operands_);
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
