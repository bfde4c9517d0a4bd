#pragma once

#include <algorithm>
#include <bit>
#include <cmath>
#include <concepts>
#include <cstring>
#include <limits>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "paceline/protocol/reflect.h"
#include "paceline/protocol/validate.h"

// This file writes and reads the fields of plain structs, as codec.h describes them. The reader
// applies a validate() of validate.h, or one in the struct's own namespace.
namespace paceline::protocol {

static_assert(std::endian::native == std::endian::little, "floats are sent in their memory layout");

// A varint has seven bits in each byte, lowest first. The high bit says that another byte follows.
inline constexpr std::uint64_t kVarintMore = 0x80;

inline void write_varint(std::string& out, std::uint64_t value) {
  for (; value >= kVarintMore; value >>= 7U) out += static_cast<char>(value | kVarintMore);
  out += static_cast<char>(value);
}

template <typename T>
void write(std::string& out, const T& value) {
  if constexpr (std::unsigned_integral<T> || std::is_enum_v<T>) {
    write_varint(out, static_cast<std::uint64_t>(value));
  } else if constexpr (std::floating_point<T>) {
    out.append(reinterpret_cast<const char*>(&value), sizeof value);
  } else if constexpr (std::same_as<T, std::string>) {
    const std::size_t size = std::min(value.size(), kMaxText);
    write_varint(out, size);
    out.append(value, 0, size);
  } else if constexpr (kIsOptional<T>) {
    write(out, value.has_value());
    if (value) write(out, *value);
  } else if constexpr (kIsVector<T>) {
    write_varint(out, value.size());
    for (const auto& entry : value) write(out, entry);
  } else {
    for_each_field(value, [&](const auto& field) { write(out, field); });
  }
}

// Memory for all lists of one message. An entry of one byte may take 32 bytes once it is decoded.
// A model of 200,000 tensors fits.
inline constexpr std::size_t kMaxListBytes = 32U << 20U;

// The reader remembers the first problem. After a problem it has no bytes left, so every further
// read ends at once.
class Reader {
 public:
  explicit Reader(std::span<const std::byte> bytes) : rest_(bytes) {}

  template <typename T>
  void read(T& value, bool must_be_finite = true) {
    if constexpr (std::unsigned_integral<T>) {
      value = static_cast<T>(varint(std::numeric_limits<T>::max(), "a number that is too large"));
    } else if constexpr (std::is_enum_v<T>) {
      std::underlying_type_t<T> number = 0;
      read(number);
      value = static_cast<T>(number);
      refuse_if(problem_of(value));
    } else if constexpr (std::floating_point<T>) {
      const auto bytes = take(sizeof value);
      if (!bytes.empty()) std::memcpy(&value, bytes.data(), sizeof value);
      if (must_be_finite && !std::isfinite(value)) refuse("a number that is not finite");
    } else if constexpr (std::same_as<T, std::string>) {
      const auto bytes = take(varint(kMaxText, "a text that is too long"));
      value.assign(reinterpret_cast<const char*>(bytes.data()), bytes.size());
    } else if constexpr (kIsOptional<T>) {
      bool has_value = false;
      read(has_value);
      has_value ? read(value.emplace(), must_be_finite) : value.reset();
    } else if constexpr (kIsVector<T>) {
      // The count may be a lie, so the vector grows with the entries that really follow.
      constexpr std::uint64_t kReserved = 16;
      const std::uint64_t count = varint(kMaxList, "a list that is too long");
      value.clear();
      value.reserve(std::min(count, kReserved));
      while (value.size() < count && problem_.empty()) {
        list_bytes_ += sizeof(typename T::value_type);
        if (list_bytes_ > kMaxListBytes) return refuse("lists that need too much memory");
        read(value.emplace_back(), must_be_finite);
      }
    } else {
      for_each_field(value, [this](auto& field) { this->read(field, !kMayBeNonFinite<T>); });
      refuse_if(problem_of(value));
    }
  }

  // Returns the first problem, or an empty text if the bytes were exactly what was read.
  std::string_view finish() {
    if (!rest_.empty()) refuse("bytes after its last field");
    return problem_;
  }

 private:
  void refuse(std::string_view problem) {
    if (problem_.empty()) problem_ = problem;
    rest_ = {};
  }
  void refuse_if(std::string_view problem) {
    if (!problem.empty()) refuse(problem);
  }

  // Returns no bytes if fewer than `size` are left.
  std::span<const std::byte> take(std::size_t size) {
    if (size > rest_.size()) {
      refuse("too few bytes");
      return {};
    }
    return std::exchange(rest_, rest_.subspan(size)).first(size);
  }

  // Returns 0 after a problem.
  std::uint64_t varint(std::uint64_t max, std::string_view too_large) {
    std::uint64_t value = 0;
    for (unsigned shift = 0;; shift += 7) {
      const auto bytes = take(1);
      if (bytes.empty()) return 0;
      const auto byte = std::to_integer<std::uint64_t>(bytes[0]);
      value |= (byte & ~kVarintMore) << shift;
      if (value > max || (shift == 63 && byte > 1)) {
        refuse(too_large);
      } else if (byte == 0 && shift > 0) {
        refuse("a number that is padded with zeros");
      } else if (byte < kVarintMore) {
        return value;
      }
    }
  }

  std::span<const std::byte> rest_;
  std::string_view problem_;
  std::size_t list_bytes_ = 0;
};

}  // namespace paceline::protocol
