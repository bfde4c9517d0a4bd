#include <filesystem>
#include <fstream>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "tests/fuzz/trainers/tabular/rows_fuzz_target.h"

namespace paceline::trainers {
namespace csv_test {

using ::testing::HasSubstr;

// Returns "names: row / row", with each number as #VALUE. An error replaces the rest.
std::string read_all(std::string_view text, std::size_t piece, const CsvFormat& format,
                     const CsvHints& hints) {
  const auto opened = read_csv(stream_of(text, piece), "t.csv", format, hints);
  if (!opened) return to_string(opened.error());
  RowReader& rows = **opened;
  std::vector<std::string> lines;
  Result<bool> has_row = rows.next();
  for (; has_row && *has_row; has_row = rows.next()) {
    std::vector<std::string> cells;
    for (std::size_t i = 0; i < rows.columns().size(); ++i)
      cells.push_back(rows.number(i) ? cat("#", *rows.number(i)) : rows.text(i));
    lines.push_back(join(cells, "~"));
  }
  return has_row ? cat(join(rows.columns(), "~"), ": ", join(lines, " / "))
                 : to_string(has_row.error());
}

std::string read(std::string_view text, const CsvFormat& format = {}, const CsvHints& hints = {}) {
  const std::string whole = read_all(text, 1000, format, hints);
  for (const std::size_t piece : {7U, 8U, 9U})
    EXPECT_EQ(read_all(text, piece, format, hints), whole) << piece;
  return whole;
}

TEST(Csv, ReadsWhatSpreadsheetsWrite) {
  EXPECT_EQ(read("\xEF\xBB\xBFy,x\r\n\"a,\"\"b\"\"\",1\r\n\r\n\"c\nd\",+2\r\n27\" C:\\n, 3"),
            "y~x: a,\"b\"~#1 / c\nd~#2 / 27\" C:\\n~#3");
  EXPECT_EQ(read("x,y\r1,\r\"\",2\r"), "x~y: #1~ / ~#2");
  EXPECT_EQ(read("\n\nx,x,x.1\n1,2,caf\xE9\n"), "x~x.1~x.1.1: #1~#2~caf\xC3\xA9");
  EXPECT_EQ(read("x\n1\n\n2\n"), "x: #1 /  / #2");
}

TEST(Csv, FindsTheSeparatorAndTheDecimalMark) {
  EXPECT_EQ(read("\"a,b,c\";y\n1;u\n"), "a,b,c~y: #1~u");
  EXPECT_EQ(read("x\ty\n1\tu v\n"), "x~y: #1~u v");
  EXPECT_EQ(read("x|y\n1|u\n"), "x~y: #1~u");
  EXPECT_EQ(read(" 1.5   2\n10.5\t 3\n"), "0~1: #1.5~#2 / #10.5~#3");
  EXPECT_EQ(read("1,5;2,5;3,5\n4,5;5,5;1.000\n"), "0~1~2: #1.5~#2.5~#3.5 / #4.5~#5.5~#1000");
  EXPECT_EQ(read("x,y\n\"1,5\",1\n"), "x~y: #1.5~#1");
  EXPECT_EQ(read("\"a b\" \"y\"\n1 \"u v\"\n"), "a b~y: #1~u v");
  EXPECT_EQ(read("x;y,z\n1;2,a\n", {.separator = ','}), "x;y~z: 1;2~a");
}

TEST(Csv, TellsThousandsFromDecimals) {
  EXPECT_EQ(read("x,y\n\"1,234\",\"-$1,234,567.5\"\n41%,\"12,34,567\"\n"),
            "x~y: #1234~#-1234567.5 / #41~12,34,567");
  EXPECT_EQ(read("x;y\n950;a\n1.234;b\n"), "x~y: #950~a / #1234~b");
  EXPECT_EQ(read("x;y\n950;a\n1,234;b\n"), "x~y: #950~a / #1234~b");
  EXPECT_EQ(read("x;y\n1,250;a\n"), "x~y: #1.25~a");
  EXPECT_EQ(read("x\ty\n1,250\ta\n", {}, {.has_decimal_comma = true}), "x~y: #1.25~a");
  EXPECT_EQ(read("x\ty\n1.5\ta\n", {}, {.has_decimal_comma = true}), "x~y: #1.5~a");
  EXPECT_EQ(read("x,y\n\"1,234\",1\n", {.decimal = ','}), "x~y: #1.234~#1");
}

TEST(Csv, AStrayQuoteSwallowsNoRows) {
  EXPECT_EQ(read("x,y\n1,tv;\"big\n2,tv;\"big\n"), "x~y: #1~tv;\"big / #2~tv;\"big");
  EXPECT_THAT(read("x,y\n1,\"big\n2,\"big\n"), HasSubstr("t.csv:2: a quote is not closed"));
}

TEST(Csv, ReadsOnBehindTheLinesThatItGuessesFrom) {
  std::string text = "x,y\r\n";
  for (int i = 0; i < 9000; ++i) text += cat(i, ",\"", std::string(150, 'a'), "\r\nb\"\r\n");
  const auto rows = read_csv(stream_of(text, 333), "t.csv", {}, {}).value();
  int count = 0;
  for (; rows->next().value(); ++count) ASSERT_EQ(rows->number(0), count);
  EXPECT_EQ(count, 9000);
}

TEST(Csv, TellsAHeaderFromARow) {
  EXPECT_EQ(read("0.5,ash\n2,elm\n"), "0~1: #0.5~ash / #2~elm");
  EXPECT_EQ(read("red,ash\nred,elm\n"), "0~1: red~ash / red~elm");
  EXPECT_EQ(read("?,1\n2,3\n4,5\n"), "0~1: ?~#1 / #2~#3 / #4~#5");
  EXPECT_EQ(read("colour,tree\nred,elm\n"), "colour~tree: red~elm");
  EXPECT_EQ(read("name,2019,y\na,1,2\n"), "name~2019~y: a~#1~#2");
  EXPECT_EQ(read("0,1,2,y\n5,5,5,a\n"), "0~1~2~y: #5~#5~#5~a");
  EXPECT_EQ(read("400,410,y\n5,5,a\n", {}, {.names = {"y"}}), "400~410~y: #5~#5~a");
  EXPECT_EQ(read("red,ash\n", {}, {.has_header = false}), "0~1: red~ash");
  EXPECT_EQ(read("400,410\n5,5\n", {.has_header = true}), "400~410: #5~#5");
}

TEST(Csv, AnErrorNamesThePlaceAndTheWayOut) {
  const std::pair<std::string, const char*> cases[] = {
      {"x,y\n1,\"a\nb\"\n\n2\n", "t.csv:5: expected 2 cells, as in the first line, got 1"},
      {"x,y\n1,0,\n", "t.csv:2: expected 2 cells, as in the first line, got 3"},
      {"x,y\n1,\"a\n2,b\n", "t.csv:2: a quote is not closed"},
      {{"PAR1\x15\0", 6}, "pandas.read_parquet('t.csv').to_csv("},
      {{"\xFF\xFEx\0", 4}, "iconv -f UTF-16"},
      {" \n", "t.csv: the file is empty"}};
  for (const auto& [text, message] : cases) EXPECT_THAT(read(text), HasSubstr(message));
}

TEST(RowsFuzz, HoldsOnItsCorpus) {
  int files = 0;
  for (const auto& entry : std::filesystem::directory_iterator(PACELINE_CORPUS "/rows_fuzz")) {
    std::ifstream in(entry.path(), std::ios::binary);
    const std::string bytes{std::istreambuf_iterator<char>(in), {}};
    fuzz_rows(bytes);
    fuzz_rows(std::string_view(bytes).substr(0, bytes.size() / 2));
    ++files;
  }
  EXPECT_GT(files, 0);
}

}  // namespace csv_test
}  // namespace paceline::trainers
