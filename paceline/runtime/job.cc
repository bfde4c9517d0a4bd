#include "paceline/runtime/job.h"

#include <array>
#include <cmath>
#include <ranges>
#include <stdexcept>
#include <type_traits>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/protocol/reflect.h"

namespace paceline::runtime {
namespace {

using nlohmann::json;
using protocol::for_each_field;

// RunStats has more fields than a message may have. The compiler checks their number.
template <typename Stats, typename Visit>
  requires std::same_as<const Stats, const core::RunStats>
void for_each_field(Stats& stats, Visit visit) {
  auto& [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v, w, x, y, z, aa, ab] =
      stats;
  const auto visit_all = [&](auto&... fields) { (visit(fields), ...); };
  visit_all(a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v, w, x, y, z, aa, ab);
}

template <typename T>
concept Variant = requires { std::variant_size<T>::value; };
template <typename T>
concept PlainStruct = std::is_aggregate_v<T> && !
std::ranges::range<T>;

// A struct is sent as the list of its fields, a variant as its index and its value, and an optional
// as a list of at most one value. This needs no versions, because both ends come from one build.
template <typename T>
json packed(const T& value) {
  json out = json::array();
  [[maybe_unused]] const auto add = [&](const auto& part) { out.push_back(packed(part)); };
  if constexpr (std::same_as<T, Duration>) {
    out = value.count();
  } else if constexpr (std::same_as<T, cluster::Stats>) {
    out = packed(*value.stats);
  } else if constexpr (protocol::kIsOptional<T>) {
    if (value) add(*value);
  } else if constexpr (protocol::kIsVector<T>) {
    for (const auto& entry : value) add(entry);
  } else if constexpr (Variant<T>) {
    add(value.index());
    std::visit(add, value);
  } else if constexpr (PlainStruct<T>) {
    for_each_field(value, add);
  } else {
    out = value;
  }
  return out;
}

template <typename... Types>
void choose_alternative(std::variant<Types...>& value, std::size_t index) {
  value = std::array{std::variant<Types...>(std::in_place_type<Types>)...}.at(index);
}

// Throws if `in` does not fit.
template <typename T>
T unpacked(const json& in) {
  T value{};
  [[maybe_unused]] std::size_t next = 0;
  [[maybe_unused]] const auto take = [&]<typename Part>(Part& part) {
    part = unpacked<Part>(in.at(next++));
  };
  if constexpr (std::same_as<T, Duration>) {
    value = Duration{in.get<Duration::rep>()};
  } else if constexpr (std::same_as<T, cluster::Stats>) {
    value.stats = std::make_shared<const core::RunStats>(unpacked<core::RunStats>(in));
  } else if constexpr (protocol::kIsOptional<T>) {
    if (!in.empty()) take(value.emplace());
  } else if constexpr (protocol::kIsVector<T>) {
    while (next < in.size()) take(value.emplace_back());
  } else if constexpr (Variant<T>) {
    choose_alternative(value, in.at(next++).get<std::size_t>());
    std::visit(take, value);
  } else if constexpr (PlainStruct<T>) {
    for_each_field(value, take);
  } else {
    in.get_to(value);
  }
  return value;
}

std::string dump_line(const auto& value) {
  return packed(value).dump(-1, ' ', false, json::error_handler_t::replace);
}

// JSON has neither NaN nor infinity, so such a loss arrives as null.
void replace_null_with_nan(json& value) {
  if (value.is_null()) value = std::nan("");
  if (!value.is_structured()) return;
  for (json& inner : value) replace_null_with_nan(inner);
}

template <typename T>
Result<T> parse_line(std::string_view line, const JsonLimits& limits = kLocalJson) {
  const auto refuse = [](std::string_view why) {
    return fail(Code::Corruption, cat("invalid job line for a run's process: ", why),
                "`paceline train` starts these programs");
  };
  auto value = parse_json<json>(line, limits);
  if (!value) return refuse(value.error().what);
  replace_null_with_nan(*value);
  try {
    return unpacked<T>(*value);
  } catch (const json::exception& error) {
    return refuse(error.what());
  } catch (const std::out_of_range&) {
    return refuse("its kind is unknown");
  }
}

}  // namespace

std::string to_line(const Job& job) { return dump_line(job); }
std::string to_line(const Command& command) { return dump_line(command); }
std::string to_line(const Event& event) { return dump_line(event); }
Result<Job> parse_job(std::string_view line) { return parse_line<Job>(line); }
Result<Command> parse_command(std::string_view line) { return parse_line<Command>(line); }
Result<Event> parse_event(std::string_view line) { return parse_line<Event>(line); }

std::string stats_to_line(const core::RunStats& stats) { return dump_line(stats); }
Result<core::RunStats> parse_stats(std::string_view line) {
  return parse_line<core::RunStats>(line, kPeerJson);
}

}  // namespace paceline::runtime
