#pragma once

#include <concepts>
#include <cstdint>
#include <string>
#include <utility>
#include <variant>

#include "paceline/base/check.h"
#include "paceline/base/random.h"
#include "paceline/protocol/codec.h"
#include "paceline/protocol/reflect.h"
#include "paceline/protocol/validate.h"

namespace paceline::protocol::testing {

// Makes valid messages with a random value in every field, for tests. It draws a struct or an enum
// again until validate() accepts it, so it needs no change when a message changes.
class MessageGenerator {
 public:
  explicit MessageGenerator(Rng rng) : rng_(rng) {}

  // The type is 1 to kTypes.
  Message message(std::uint32_t type) {
    Message message = empty(type - 1, std::make_index_sequence<kTypes>());
    std::visit([this](auto& each) { this->fill(each); }, message);
    return message;
  }

 private:
  template <std::size_t... kIndices>
  static Message empty(std::size_t index, std::index_sequence<kIndices...>) {
    Message message;
    ((index == kIndices ? void(message.emplace<kIndices>()) : void()), ...);
    return message;
  }

  template <typename T>
  void fill(T& value) {
    int tries = 0;
    do {
      PACELINE_CHECK(++tries < 100'000, "some random value passes validate()");
      draw(value);
    } while (!problem_of(value).empty());
  }

  template <typename T>
  void draw(T& value) {
    if constexpr (std::same_as<T, bool>) {
      value = rng_.chance(1, 2);
    } else if constexpr (std::unsigned_integral<T> || std::is_enum_v<T>) {
      value = static_cast<T>(number());
    } else if constexpr (std::floating_point<T>) {
      value = static_cast<T>(rng_.chance(1, 2) ? rng_.unit() : (rng_.unit() - 0.5) * 1e6);
    } else if constexpr (std::same_as<T, std::string>) {
      value.resize(rng_.chance(1, 64) ? kMaxText : rng_.below(40));
      for (char& each : value) each = static_cast<char>(rng_.next());
    } else if constexpr (kIsOptional<T>) {
      rng_.chance(1, 2) ? fill(value.emplace()) : value.reset();
    } else if constexpr (kIsVector<T>) {
      value.resize(rng_.below(4));
      for (auto& entry : value) fill(entry);
    } else {
      for_each_field(value, [this](auto& field) { this->fill(field); });
    }
  }

  // Returns a small number, one of the two largest, or a number of any length.
  std::uint64_t number() {
    if (rng_.chance(1, 3)) return rng_.below(4);
    if (rng_.chance(1, 4)) return ~std::uint64_t{0} - rng_.below(2);
    const std::uint64_t bits = rng_.next();
    return bits >> rng_.below(64);
  }

  Rng rng_;
};

}  // namespace paceline::protocol::testing
