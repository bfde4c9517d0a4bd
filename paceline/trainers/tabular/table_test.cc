#include "paceline/trainers/tabular/table.h"

#include <filesystem>
#include <fstream>
#include <set>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/store/run_spec.h"
#include "tests/fuzz/trainers/tabular/rows_fuzz_target.h"

namespace paceline::train {
namespace table_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

class TableTest : public ::testing::Test {
 protected:
  TableTest() {
    config_.data = {.path = cat(::testing::TempDir(), getpid(), "t.csv"), .target = "y"};
  }
  ~TableTest() override { std::filesystem::remove(config_.data.path); }

  Result<Table> load(const std::string& text) {
    std::ofstream(config_.data.path) << text;
    return Table::load(config_);
  }
  std::string error(const std::string& text) {
    const auto table = load(text);
    return table ? "" : to_string(table.error());
  }
  std::vector<std::string> labels(const std::string& text) {
    return load(text).value().schema().labels;
  }
  // Row i has x = i, c = 7 and y = i * i.
  static std::string squares(int rows) {
    std::string text = "x,c,y\n";
    for (int i = 0; i < rows; ++i) text += cat(i, ",7,", i * i, "\n");
    return text;
  }

  store::RunSpec config_;
};

TEST_F(TableTest, ReadsWhatSpreadsheetsWrite) {
  EXPECT_THAT(labels("\xEF\xBB\xBFy,x\r\n\"a,\"\"b\"\"\",1\r\n\r\n\"c\nd\",+2\r\n27\" C:\\n, 3"),
              ElementsAre("a,\"b\"", "c\nd", "27\" C:\\n"));
  EXPECT_THAT(labels("\"a,b,c\";y\nTrue;u\nFalse;v\n"), ElementsAre("u", "v"));
  EXPECT_THAT(labels("x\ty\n1\tu\n2\tv\n"), ElementsAre("u", "v"));
}

TEST_F(TableTest, LeavesOutRowNumbersAndIgnoredColumns) {
  config_.data.ignore = "id";
  const Schema schema = load(",id,y,x\n0,ann,0,1\n1,bob,1,2\n").value().schema();
  ASSERT_EQ(schema.features.size(), 1U);
  EXPECT_EQ(schema.features[0].index, 3U);
}

TEST_F(TableTest, TheTargetsDecideTheTaskUnlessTheUserDoes) {
  EXPECT_THAT(labels("x,y\n1,1\n2,0\n3,1.0\n"), ElementsAre("1", "0"));
  EXPECT_THAT(labels("x,y\n1,1\n2,0\n3,0.5\n"), ElementsAre());
  EXPECT_EQ(labels(squares(20)).size(), 20U);
  EXPECT_EQ(labels(squares(21)).size(), 0U);
  config_.data.task = store::LearningTask::Classification;
  EXPECT_EQ(labels(squares(21)).size(), 21U);
  config_.data.task = store::LearningTask::Regression;
  EXPECT_EQ(labels(squares(2)).size(), 0U);
}

TEST_F(TableTest, SplitsTheRowsAndStandardizesByTheTrainingRows) {
  const Table table = load(squares(50)).value();
  const Schema schema = parse_schema(to_json_text(table.schema())).value();
  ASSERT_EQ(table.size(Split::Test), 5U);
  std::set<double> seen;
  double sum = 0;
  double sum_of_squares = 0;
  for (const Split split : {Split::Train, Split::Test}) {
    for (std::uint64_t i = 0; i < table.size(split); ++i) {
      float features[2];
      const double y = schema.target.restored(table.read(split, i, features));
      const double x = std::round(schema.features[0].restored(features[0]));
      EXPECT_NEAR(y, x * x, 1e-3);
      EXPECT_EQ(features[1], 0);
      seen.insert(x);
      if (split == Split::Test) continue;
      sum += features[0];
      sum_of_squares += features[0] * features[0];
    }
  }
  EXPECT_EQ(seen.size(), 50U);
  EXPECT_NEAR(sum, 0, 1e-4);
  EXPECT_NEAR(sum_of_squares, 45, 1e-4);
}

TEST_F(TableTest, AnErrorNamesTheFileAndThePlace) {
  const std::pair<std::string, const char*> cases[] = {
      {"x,y\n1,\"a\nb\"\n\nabc,c\n", "t.csv:5: column 'x': expected a number, got 'abc'"},
      {"x,y\n,1\n", "t.csv:2: column 'x': expected a number, got an empty cell"},
      {"x,y\nnan,1\n", "t.csv:2: column 'x': expected a finite float32"},
      {"x,y\n1,1e39\n", "t.csv:2: column 'y': expected a finite float32"},
      {"x,y\n1,0\n2,?\n", "t.csv:3: column 'y': expected a number, got '?'"},
      {"x,y\n1,a\n2,NA\n", "t.csv:3: column 'y': expected a target, got 'NA'"},
      {"0.5,1\n2,0\n", "t.csv:1: expected the names of the columns"},
      {"x,y\n1,?\n2,0\n", "t.csv:3: column 'y': expected a text like the first row's '?'"},
      {"x,y\n1,a\n2,\n", "t.csv:3: column 'y': expected a number or UTF-8 text"},
      {"x,y\n1,\xE9\n", "t.csv:2: column 'y': expected a number or UTF-8 text"},
      {"x,y\n1,0\n2\n", "t.csv:3: expected 2 cells, as in the header, got 1"},
      {"x,y\n1,0,\n", "t.csv:2: expected 2 cells, as in the header, got 3"},
      {"x,y\n1,\"a\n2,b\n", "t.csv:2: a quote is not closed"},
      {"x,label\n", "t.csv: there is no column 'y'"},
      {"y,y\n", "t.csv:1: two columns are called 'y'"},
      {{"x\0,\0y\0", 6}, "t.csv:1: expected a line of text"},
      {"x,y\n1,a\n2,a\n", "t.csv: all rows have the target 'a'"},
      {"y\n1\n", "t.csv: the table has no feature"},
      {"x,y\n", "t.csv: the table has no rows"},
      {"", "t.csv: the file is empty"}};
  for (const auto& [text, message] : cases) EXPECT_THAT(error(text), HasSubstr(message));
}

TEST(RowsFuzz, HoldsOnEveryPrefixOfItsCorpus) {
  int files = 0;
  for (const auto& entry : std::filesystem::directory_iterator(PACELINE_CORPUS "/rows_fuzz")) {
    std::ifstream in(entry.path(), std::ios::binary);
    for (std::string bytes{std::istreambuf_iterator<char>(in), {}}; !bytes.empty();
         bytes.pop_back())
      fuzz_rows(bytes);
    ++files;
  }
  EXPECT_GT(files, 0);
}

}  // namespace table_test
}  // namespace paceline::train
