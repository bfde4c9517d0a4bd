#include <filesystem>
#include <fstream>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/trainers/tabular/decoding.h"
#include "tests/fuzz/trainers/tabular/rows_fuzz_target.h"

namespace paceline::trainers {
namespace csv_test {

using ::testing::AllOf;
using ::testing::HasSubstr;

// Returns "names: row / row", with each number as #VALUE, and each date as @DAYS. An error replaces
// the rest.
std::string read_all(std::string_view text, std::size_t piece, const CsvFormat& format,
                     const CsvHints& hints) {
  const auto opened = read_csv(stream_of(text, piece), "t.csv", format, hints);
  if (!opened) return to_string(opened.error());
  RowReader& rows = **opened;
  std::vector<std::string> lines;
  Result<bool> has_row = rows.next();
  for (; has_row && *has_row; has_row = rows.next()) {
    std::vector<std::string> cells;
    for (std::size_t i = 0; i < rows.columns().size(); ++i) {
      const Status is_clear = rows.check_number(i).and_then([&] { return rows.check_date(i); });
      if (!is_clear) return to_string(is_clear.error());
      if (const auto date = rows.date(i)) {
        cells.push_back(cat("@", *date / 86400));
      } else {
        cells.push_back(rows.number(i) ? cat("#", *rows.number(i)) : rows.text(i));
      }
    }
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
  EXPECT_EQ(read("\n\nx,x,x.1\n1,2,caf\xC3\xA9\n"), "x~x.1~x.1.1: #1~#2~caf\xC3\xA9");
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
  for (const char* text :
       {"x;y\n950;a\n1.234;b\n", "x;y\n950;a\n1,234;b\n", "x\ty\n1\ta\n1,234\tb\n"}) {
    for (const bool had_comma : {false, true}) {
      EXPECT_THAT(read(text, {}, {.had_decimal_comma = had_comma}),
                  AllOf(HasSubstr("t.csv:3: the mark in '1"), HasSubstr("data.decimal")));
    }
  }
  const CsvHints comma{.training = {.separator = ';', .decimal = ','}, .had_decimal_comma = true};
  EXPECT_EQ(read("x;y\n1,250;a\n", {}, comma), "x~y: #1.25~a");
  EXPECT_EQ(read("x\ty\n1.5\ta\n", {}, comma), "x~y: #1.5~a");
  EXPECT_EQ(read("x,y\n5.200,a\n", {}, comma), "x~y: #5.2~a");
  EXPECT_THAT(read("x;y\n5.200;a\n", {}, {.training = {.decimal = '.'}}),
              HasSubstr("data.decimal"));
  EXPECT_THAT(read("x,y\n\"5,200\",a\n", {}, {.had_decimal_comma = true}),
              HasSubstr("data.decimal"));
  EXPECT_EQ(read("x,y\n\"1,234\",1\n", {.decimal = ','}), "x~y: #1.234~#1");
}

TEST(Csv, ReadsTypesetNumbers) {
  EXPECT_EQ(read("x;y\n23 626,7;\u22121\n1\u00A0234\u00A0\u20AC;(8,5)\n12 34;(a)\n"),
            "x~y: #23626.7~#-1 / #1234~#-8.5 / 12 34~(a)");
  EXPECT_EQ(read("x,y\n\"($1,234.5)\",1'234.5\n"), "x~y: #-1234.5~#1234.5");
  EXPECT_EQ(read("x,y,z\n13.5-,-1-,(1)-\n"), "x~y~z: #-13.5~-1-~(1)-");
  EXPECT_EQ(read("x,y\n(5),1\n", {}, {.names = {"x"}, .version = 1}), "x~y: (5)~#1");
}

TEST(Csv, SkipsWhatStandsAboveTheHeaderButNoRow) {
  EXPECT_EQ(read("sep=,\r\nx;z,y\r\na;b,2\r\n"), "x;z~y: a;b~#2");
  EXPECT_EQ(read("Sales report,,\n,,\nx,c,y\n1,a,2\n"), "x~c~y: #1~a~#2");
  EXPECT_EQ(read("Sales, 2024\n\nx;c;y\n1;a;2\n"), "x~c~y: #1~a~#2");
  EXPECT_EQ(read("5,,\n1,a,2\n3,b,4\n"), "0~1~2: #5~~ / #1~a~#2 / #3~b~#4");
  EXPECT_THAT(read("Sales\nx,y\n1,2\n3\n4,5\n"), HasSubstr("t.csv:4: expected 2 cells"));
}

TEST(Csv, DecodesTheEncodingThatItIsGiven) {
  EXPECT_EQ(read("x,y\n1,\x80\xE9\n", {.encoding = "windows-1252"}), "x~y: #1~\u20AC\u00E9");
  EXPECT_EQ(read({"\xFF\xFEx\0\n\0\x16\x04", 8}, {.encoding = "UTF-16"}), "x: \u0416");
  EXPECT_EQ(read("x\n\xE0\xE1", {.encoding = "windows-1255"}), "x: \u05D0\u05D1");
  EXPECT_EQ(decode_text("pho", "windows-1258", "name"), "pho");
  EXPECT_EQ(read("x\n\xE9\n", {.encoding = "latin-1"}), "x: \u00E9");
  EXPECT_EQ(read("\xEF\xBB\xBFx\n1\n", {.encoding = "utf-8-sig"}), "x: #1");
  for (const char* name : {"klingon", "-", ""})
    EXPECT_THAT(read("x\n", {.encoding = name}), HasSubstr(cat("unknown encoding '", name, "'")));
}

TEST(Csv, TellsTheDayFromTheMonth) {
  EXPECT_EQ(read("x\n01/02/1970\n13/01/1970\n"), "x: @31 / @12");
  EXPECT_EQ(read("x\n01/02/1970\n01/13/1970\n"), "x: @1 / @12");
  EXPECT_EQ(read("x\n01/02/1970\n", {.date_order = DateOrder::MonthFirst}), "x: @1");
  EXPECT_THAT(read("x\n24-03-15\n24-03-16\n"), HasSubstr("may begin with its year"));
  EXPECT_THAT(read("x\n01/01/1970\n01/02/1970\n"),
              AllOf(HasSubstr("t.csv:3: the date '01/02/1970'"), HasSubstr("data.date_order")));
}

TEST(Csv, TellsTheCenturyAndKeepsTheDatesOfAStoredModel) {
  EXPECT_EQ(read("x\n15/03/55\n15/03/29\n"), read("x\n1955-03-15\n2029-03-15\n"));
  EXPECT_THAT(read("x\n15/03/45\n"), HasSubstr("t.csv:2: the century of the date '15/03/45'"));
  EXPECT_EQ(read("x\n15/03/45\n\"1/1/70 0:00:00,5\"\n", {}, {.version = 2}),
            "x: @27467 / 1/1/70 0:00:00,5");
}

TEST(Dates, AllSpellingsOfAMomentAgree) {
  constexpr double kDay = 1'709'164'800;  // date -ud 2024-02-29 +%s
  const auto parse = [](const char* text) { return parse_date(text, DateOrder::DayFirst); };
  for (const char* text : {"2024-02-29", "2024/2/29", "29.02.2024", "29/2/24", "29 Feb 2024",
                           "29-Feb-24", "February 29, 2024", "2024-02-29 12:00 AM"})
    EXPECT_EQ(parse(text), kDay) << text;
  for (const char* text :
       {"2024-02-29T14:30:00Z", "29.02.2024 2:30 PM", "2024-02-29 14:30:00.0+02:00",
        "2024-02-29 14:30:00,000", "Feb 29, 2024, 2:30\u202FPM"})
    EXPECT_EQ(parse(text), kDay + 14.5 * 3600) << text;
  for (const char* text :
       {"2023-02-29", "1.2.10", "2024-02-29 x", "2024.02", "10.1.12.3", "1 2 2024"})
    EXPECT_EQ(parse(text), std::nullopt) << text;
  EXPECT_EQ(part_of_date(kDay + 5, DatePart::Weekday), 3);
  EXPECT_EQ(part_of_date(-1, DatePart::Weekday), 2);
  EXPECT_NEAR(part_of_date(kDay, DatePart::FromJanuary) / 86400, 59, 1);
  EXPECT_NEAR(part_of_date(kDay, DatePart::FromApril) / 86400, 32, 1);
}

TEST(Csv, ARowThatIsTooLongNamesTheLimit) {
  EXPECT_THAT(read_all("x\n" + std::string(17U << 20U, 'a'), 1U << 20U, {.separator = ','}, {}),
              HasSubstr("t.csv:2: the row exceeds the limit of 16 MiB"));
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
      {{"\xFF\xFEx\0", 4}, "data.encoding=UTF-16"},
      {"x,y\n1,a\n2,caf\xE9\n", "t.csv:3: the text is not UTF-8"},
      {"x,y\n1,\xF4\x90\x80\x80\n", "data.encoding"},
      {"x,y\n1,\xC3", "data.encoding"},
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
