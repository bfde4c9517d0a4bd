#include "paceline/store/stored_format.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <nlohmann/json.hpp>

namespace paceline::store::stored_format_test {

using nlohmann::json;
using ::testing::HasSubstr;

Status migrate(json& document) {
  const StoredFormat<json> format{.subject = "this list",
                                  .oldest = 2,
                                  .migrations = {[](json& old) { old.at("steps").push_back(3); },
                                                 [](json& old) { old.at("steps").push_back(4); }}};
  return format.migrate(document);
}

TEST(StoredFormatTest, AnOlderDocumentPassesEachLaterMigrationInOrder) {
  for (const auto& [number, steps] :
       {std::pair{2U, json::array({3, 4})}, {3U, json::array({4})}, {4U, json::array()}}) {
    json document = {{"format", number}, {"steps", json::array()}};
    ASSERT_TRUE(migrate(document));
    EXPECT_EQ(document, (json{{"format", 4}, {"steps", steps}}));
  }
}

TEST(StoredFormatTest, ANewerDocumentAndOneBeforeTheFirstReleaseAreRefused) {
  for (auto [document, words] : {std::pair{json{{"format", 5U}}, "reads formats up to 4"},
                                 {json{{"format", 1U}}, "format 1, which predates"},
                                 {json{{"format", "2"}}, "has no format number"},
                                 {json::array(), "has no format number"}}) {
    const Status migrated = migrate(document);
    ASSERT_FALSE(migrated) << words;
    EXPECT_EQ(migrated.error().code, Code::InvalidArgument);
    EXPECT_THAT(migrated.error().what, HasSubstr(words));
  }
}

TEST(StoredFormatTest, ADocumentThatAMigrationCannotReadIsDamaged) {
  json document = {{"format", 2U}};
  const Status migrated = migrate(document);
  ASSERT_FALSE(migrated);
  EXPECT_EQ(migrated.error().code, Code::Corruption);
}

}  // namespace paceline::store::stored_format_test
