#pragma once

#include <cstddef>
#include <cstdlib>
#include <optional>
#include <string_view>
#include <type_traits>
#include <vector>

// The compiler lists the fields of a plain struct here, so nobody has to list them by hand. The
// struct must be an aggregate without base classes and C arrays.
namespace paceline::protocol {

template <typename T>
inline constexpr bool kIsVector = false;
template <typename T>
inline constexpr bool kIsVector<std::vector<T>> = true;

template <typename T>
inline constexpr bool kIsOptional = false;
template <typename T>
inline constexpr bool kIsOptional<std::optional<T>> = true;

template <typename T, typename... Others>
inline constexpr bool kIsOneOf = (std::is_same_v<T, Others> || ...);

namespace detail {

// This type converts to the type of any field. Nothing ever calls the conversion.
struct AnyField {
  template <typename T>
  operator T() const {  // NOLINT(google-explicit-constructor)
    std::abort();
  }
};

// A struct has as many fields as the longest initializer list that it accepts.
template <typename T, typename... Fields>
constexpr std::size_t count_fields() {
  if constexpr (requires { T{Fields{}..., AnyField{}}; }) {
    return count_fields<T, Fields..., AnyField>();
  } else {
    return sizeof...(Fields);
  }
}

}  // namespace detail

// Calls visit(field) for each field of the struct, in the order of declaration.
template <typename T, typename Visit>
void for_each_field(T& object, Visit visit) {
  static_assert(std::is_aggregate_v<T>, "a message holds only the types that codec.h lists");
  constexpr std::size_t kCount = detail::count_fields<std::remove_const_t<T>>();
  static_assert(kCount <= 22, "group some fields of this struct into a struct of their own");
  [[maybe_unused]] const auto visit_all = [&](auto&... fields) { (visit(fields), ...); };
#define PACELINE_FIELDS(count, ...) \
  if constexpr (kCount == count) {  \
    auto& [__VA_ARGS__] = object;   \
    visit_all(__VA_ARGS__);         \
  }
  PACELINE_FIELDS(1, a)
  PACELINE_FIELDS(2, a, b)
  PACELINE_FIELDS(3, a, b, c)
  PACELINE_FIELDS(4, a, b, c, d)
  PACELINE_FIELDS(5, a, b, c, d, e)
  PACELINE_FIELDS(6, a, b, c, d, e, f)
  PACELINE_FIELDS(7, a, b, c, d, e, f, g)
  PACELINE_FIELDS(8, a, b, c, d, e, f, g, h)
  PACELINE_FIELDS(9, a, b, c, d, e, f, g, h, i)
  PACELINE_FIELDS(10, a, b, c, d, e, f, g, h, i, j)
  PACELINE_FIELDS(11, a, b, c, d, e, f, g, h, i, j, k)
  PACELINE_FIELDS(12, a, b, c, d, e, f, g, h, i, j, k, l)
  PACELINE_FIELDS(13, a, b, c, d, e, f, g, h, i, j, k, l, m)
  PACELINE_FIELDS(14, a, b, c, d, e, f, g, h, i, j, k, l, m, n)
  PACELINE_FIELDS(15, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o)
  PACELINE_FIELDS(16, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p)
  PACELINE_FIELDS(17, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q)
  PACELINE_FIELDS(18, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r)
  PACELINE_FIELDS(19, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s)
  PACELINE_FIELDS(20, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t)
  PACELINE_FIELDS(21, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u)
  PACELINE_FIELDS(22, a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v)
#undef PACELINE_FIELDS
}

// Returns the name of a type of this namespace, such as "Push". GCC and Clang both end the name of
// this function with "T = paceline::protocol::Push]".
template <typename T>
constexpr auto type_name() {
  const std::string_view function = __PRETTY_FUNCTION__;
  const std::size_t begin = function.find_last_of(": ") + 1;
  return function.substr(begin, function.size() - 1 - begin);
}

}  // namespace paceline::protocol
