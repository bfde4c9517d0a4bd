#include "paceline/base/json.h"

#include <filesystem>
#include <fstream>
#include <string>

#include <gtest/gtest.h>
#include <nlohmann/json.hpp>

#include "tests/fuzz/base/json_fuzz_target.h"

namespace paceline {
namespace {

std::string problem_with(std::string_view text, const JsonLimits& limits) {
  const auto parsed = parse_json(text, limits);
  return parsed ? "" : parsed.error().what;
}

TEST(Json, AcceptsTextAtEachLimitAndRefusesOneMore) {
  constexpr JsonLimits kLimits{.bytes = 40, .depth = 2, .keys = 2, .values = 6};
  EXPECT_EQ(problem_with(std::string(39, ' ') + "1", kLimits), "");
  EXPECT_EQ(problem_with(std::string(40, ' ') + "1", kLimits), "this JSON has more than 40 bytes");
  EXPECT_EQ(problem_with(R"([{}, ["[[["]])", kLimits), "");
  EXPECT_EQ(problem_with(R"([{"a": []}])", kLimits), "this JSON has more than 2 levels of nesting");
  EXPECT_EQ(problem_with(R"({"a": {"c": 1, "d": 2}, "b": 3})", kLimits), "");
  EXPECT_EQ(problem_with(R"({"a": {}, "b": 2, "c": 3})", kLimits),
            "this JSON has more than 2 keys in one object");
  EXPECT_EQ(problem_with(R"([1, -1, 0.5, "", null])", kLimits), "");
  EXPECT_EQ(problem_with(R"([1, -1, 0.5, "", null, true])", kLimits),
            "this JSON has more than 6 values");
}

// Without a limit, the keys after the nested value make the library copy it by recursion.
TEST(Json, RefusesNestingThatWouldOverflowTheStack) {
  const std::string text =
      R"({"a": )" + std::string(200'000, '[') + std::string(200'000, ']') + R"(, "b": 1, "c": 2})";
  EXPECT_TRUE(parse_json_or_null(text, kPeerJson).is_null());
  EXPECT_FALSE(parse_json<nlohmann::json>(text, kLocalJson));
  EXPECT_FALSE(parse_json_with_lines(text, kLocalJson, "file", "lines"));
}

TEST(Json, NamesTheLineOfASyntaxErrorAndQuotesLittle) {
  const auto parsed = parse_json("[1,\n2,\n\"" + std::string(10'000, 'x'), kLocalJson, "file");
  ASSERT_FALSE(parsed);
  EXPECT_EQ(parsed.error().where, "file:3");
  EXPECT_LT(parsed.error().what.size(), 400U);
}

TEST(Json, ReplaysTheCorpusOfTheFuzzer) {
  int files = 0;
  for (const auto& entry : std::filesystem::directory_iterator(PACELINE_CORPUS "/json_fuzz")) {
    std::ifstream file(entry.path(), std::ios::binary);
    testing::fuzz_json(std::string(std::istreambuf_iterator<char>(file), {}));
    ++files;
  }
  EXPECT_GT(files, 0);
}

}  // namespace
}  // namespace paceline
