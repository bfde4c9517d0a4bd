#pragma once

#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/text.h"

// Maps a word of the [optimizer] table to its value.
namespace paceline::optim {

template <typename T>
struct Named {
  std::string_view name;
  T value;
};

inline tl::unexpected<Error> bad_key(std::string_view key, std::string what, std::string fix) {
  return invalid(std::move(what), std::move(fix), cat("optimizer.", key));
}

inline tl::unexpected<Error> unknown_word(std::string_view word,
                                          const std::vector<std::string>& names,
                                          std::string_view key, std::string_view noun) {
  const auto meant = nearest(word, names);
  return bad_key(key, cat("\"", word, "\" is not a known ", noun),
                 meant.empty() ? cat("use one of ", join(names))
                               : cat("did you mean \"", meant, "\"? There are ", join(names)));
}

template <typename T>
Result<T> parse(std::string_view word, std::span<const Named<T>> table, std::string_view key,
                std::string_view noun) {
  std::vector<std::string> names;
  for (const auto& entry : table) {
    if (entry.name == word) return entry.value;
    names.emplace_back(entry.name);
  }
  return unknown_word(word, names, key, noun);
}

template <typename T>
std::string_view name_of(T value, std::span<const Named<T>> table) {
  for (const auto& entry : table) {
    if (entry.value == value) return entry.name;
  }
  return "unknown";
}

}  // namespace paceline::optim
