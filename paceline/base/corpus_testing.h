#pragma once

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::fuzzing {

// Changes a byte, drops some bytes, or inserts some from another text.
inline void mutate(std::string& text, std::string_view other, Rng& rng) {
  const std::size_t at = rng.below(text.size() + 1);
  const std::uint64_t how = rng.below(3);
  if (how == 0 && at < text.size()) text[at] = static_cast<char>(rng.below(256));
  if (how == 1) text.erase(at, rng.below(8));
  if (how == 2) text.insert(at, other.substr(rng.below(other.size() + 1), rng.below(16)));
}

// The twin of a fuzzer, for builds without libFuzzer. It gives the target each file of the fuzzer's
// corpus, and then seeded mutations of them. The target aborts if a promise is broken.
inline void replay_and_mutate(const std::filesystem::path& corpus, int mutations,
                              const std::function<void(std::string_view)>& target) {
  std::vector<std::string> texts;
  for (const auto& entry : std::filesystem::directory_iterator(corpus)) {
    std::ifstream file(entry.path(), std::ios::binary);
    target(
        texts.emplace_back(std::istreambuf_iterator<char>(file), std::istreambuf_iterator<char>()));
  }
  ASSERT_FALSE(texts.empty()) << corpus << " has no files";
  std::ranges::sort(texts);
  Rng rng(1);
  for (int i = 0; i < mutations; ++i) {
    std::string text = texts[rng.below(texts.size())];
    for (auto n = 1 + rng.below(3); n > 0; --n) mutate(text, texts[rng.below(texts.size())], rng);
    target(text);
  }
}

}  // namespace paceline::fuzzing
