#include "paceline/trainers/prepared/prepare.h"

#include <cmath>
#include <filesystem>
#include <fstream>
#include <numeric>
#include <set>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <nlohmann/json.hpp>
#include <sys/stat.h>
#include <unistd.h>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/prepared/conversion.h"
#include "paceline/trainers/prepared/data_set.h"
#include "paceline/trainers/tabular/npy.h"
#include "tests/fuzz/trainers/prepared/manifest_fuzz_target.h"

namespace paceline::trainers {
namespace prepare_test {

namespace fs = std::filesystem;
using ::testing::AllOf;
using ::testing::Contains;
using ::testing::Each;
using ::testing::ElementsAre;
using ::testing::Ge;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Not;
using ::testing::SizeIs;
using ::testing::StartsWith;
using Line = std::function<std::string(int row)>;

class Prepare : public ::testing::Test {
 protected:
  Prepare() {
    spec_.run.dir = top_ / "runs";
    spec_.data = {.name = "table", .path = top_ / "t.csv", .target = "y"};
  }
  ~Prepare() override { fs::remove_all(top_); }

  std::string write(const std::string& name, const std::string& bytes) const {
    fs::create_directories((top_ / name).parent_path());
    std::ofstream(top_ / name, std::ios::binary) << bytes;
    return top_ / name;
  }
  static std::string table(const std::string& header, int rows, const Line& line) {
    std::string text = header + "\n";
    for (int row = 0; row < rows; ++row) text += line(row) + "\n";
    return text;
  }
  // Counts the calls that had to convert the input.
  Result<PreparedData> prepared() {
    bool converts = false;
    auto result = prepare(spec_, [&](std::string_view, double) { converts = true; });
    conversions_ += converts ? 1 : 0;
    return result;
  }
  PreparedData load(const std::string& text) {
    write("t.csv", text);
    auto result = prepared();
    EXPECT_TRUE(result) << to_string(result.error());
    return result.value();
  }
  std::string error(const std::string& text) {
    write("t.csv", text);
    const auto result = prepared();
    return result ? "" : to_string(result.error());
  }
  static std::string note(const PreparedData& data, const std::string& column) {
    return std::ranges::find(data.manifest.notes, column, &ColumnNote::column)->text;
  }
  // Returns what becomes of a column with these 200 cells.
  std::string fate(const Line& cell) {
    return note(
        load(table("x,z,y", 200, [&](int i) { return cat(cell(i), ",", i % 7, ",", i % 2); })),
        "x");
  }
  std::vector<std::string> labels(int rows, const Line& target) {
    return load(table("x,y", rows, [&](int i) { return cat(i % 7, ",", target(i)); }))
        .manifest.schema.labels;
  }
  // Each row of the result has a sample's inputs, and then its target.
  static std::vector<std::vector<float>> samples(const PreparedData& data, const Part& part) {
    const Examples examples = map_part(data.folder, part, data.manifest.schema).value();
    std::vector<std::vector<float>> rows;
    for (std::uint64_t i = 0; i < examples.size; ++i) {
      std::vector<float>& row = rows.emplace_back(examples.shape.size() + 1);
      row.back() = examples.read(i, row.data());
    }
    return rows;
  }
  // Returns the targets of a regression's part, rounded.
  static std::vector<int> targets(const PreparedData& data, const Part& part) {
    std::vector<int> values;
    for (const std::vector<float>& sample : samples(data, part))
      values.push_back(
          static_cast<int>(std::lround(data.manifest.schema.target.restored(sample.back()))));
    return values;
  }
  // Returns the date of one of 336 days in 2024.
  static std::string day(int i) { return cat("2024-", 1 + i / 28, "-", 1 + i % 28); }
  static std::string grey_image(int value) {
    return "P5 2 2 255\n" + std::string(4, static_cast<char>(value));
  }

  fs::path top_ = cat(::testing::TempDir(), "prepare-", getpid());
  store::RunSpec spec_;
  int conversions_ = 0;
};

TEST_F(Prepare, SaysWhatBecomesOfEachKindOfColumn) {
  EXPECT_EQ(fate([](int i) { return cat(i * 0.5); }), "number");
  EXPECT_EQ(fate([](int i) { return cat(i * i * i % 1009); }), "number");
  EXPECT_EQ(fate([](int i) { return i % 2 ? "red" : "blue"; }), "2 categories");
  EXPECT_THAT(fate([](int i) { return i % 4 ? cat(i % 4) : "more"; }),
              StartsWith("4 categories, because its numbers are mixed"));
  EXPECT_THAT(fate([](int i) { return i % 5 ? cat(i * 0.5) : "-9999"; }),
              StartsWith("number; 40 outliers clipped"));
  EXPECT_EQ(fate([](int i) { return i % 9 ? cat(i * 0.5) : "NA"; }),
            "number; 23 missing and imputed");
  EXPECT_EQ(fate([](int i) { return i % 70 == 5 ? "1O" : cat(i % 3); }),
            "number; 3 non-numeric cells imputed, such as '1O' at t.csv:7");
  EXPECT_THAT(fate([](int i) { return i % 3 ? "unknown" : cat(i * 0.5); }),
              StartsWith("number; 133 non-"));
  EXPECT_EQ(fate([](int i) { return i == 9 ? "1e30" : cat(i % 5); }),
            "number; 1 outlier clipped, such as '1e30' at t.csv:11");

  EXPECT_EQ(fate([](int i) { return cat(1000 + 7 * i); }), "number");
  EXPECT_EQ(fate([](int i) { return cat(1850 + i); }), "number");
  EXPECT_THAT(fate([](int i) { return cat(i * 37 % 200); }), StartsWith("left out: a row counter"));
  EXPECT_THAT(fate([](int i) { return cat("name ", i); }),
              StartsWith("left out: texts that rarely"));
  EXPECT_THAT(fate([](int i) { return cat(i % 4 ? "" : "A/", i); }),
              StartsWith("left out: numbers mixed"));
  EXPECT_EQ(fate([](int) { return "7"; }), "left out: constant");
  EXPECT_EQ(fate([](int) { return "same"; }), "left out: constant");
  EXPECT_EQ(fate([](int) { return ""; }), "left out: empty");
}

TEST_F(Prepare, ARowNumberDoesNotRevealTheTargetOfASortedFile) {
  const auto fate_from = [&](int first, const Line& target) {
    return note(load(table("x,z,y", 150,
                           [&](int i) { return cat(first + i, ",", i % 7, ",", target(i)); })),
                "x");
  };
  const Line species = [](int i) { return i < 50 ? "oak" : i < 100 ? "ash" : "elm"; };
  const Line rising = [](int i) { return cat(i * 0.5); };
  EXPECT_THAT(fate_from(1, species), StartsWith("left out: a row counter"));
  EXPECT_THAT(fate_from(5001, species), StartsWith("left out: a row counter"));
  EXPECT_THAT(fate_from(5001, rising), StartsWith("left out: a row counter"));
  EXPECT_EQ(fate_from(1850, rising), "number");
  EXPECT_EQ(fate_from(40, [](int i) { return cat(i * 0.5 + i % 3); }), "number");
  spec_.data.validation = 0.7;
  EXPECT_THAT(fate_from(1, species), StartsWith("left out: a row counter"));
}

TEST_F(Prepare, ACounterThatExplainsTheTargetStaysAndIsTheTime) {
  const auto sales = [](int i) { return 10 * i + i * 7 % 50; };
  const auto with = [&](const char* name, const Line& counter, const Line& target) {
    return load(table(cat(name, ",z,y"), 200,
                      [&](int i) { return cat(counter(i), ",", i % 7, ",", target(i)); }));
  };
  const Line from_one = [](int i) { return cat(i + 1); };
  const Line drifting = [&](int i) { return cat(sales(i)); };
  const PreparedData data = with("day", from_one, drifting);
  EXPECT_EQ(note(data, "day"), "number");
  EXPECT_THAT(targets(data, data.manifest.validation), AllOf(SizeIs(20), Each(Ge(1800))));
  const Line churn = [](int i) { return i * 37 % 100 < (i < 100 ? 10 : 90) ? "left" : "stayed"; };
  EXPECT_EQ(note(with("day", from_one, churn), "day"), "number");

  const auto is_left_out = HasSubstr("a row counter (--numeric keeps it)");
  EXPECT_THAT(note(with("OrderId", from_one, drifting), "OrderId"), is_left_out);
  EXPECT_THAT(note(with("n", from_one, [](int i) { return cat(i * i * i % 1009); }), "n"),
              is_left_out);
  EXPECT_THAT(note(with("n", from_one, [](int i) { return cat(i / 50 % 2); }), "n"), is_left_out);
  const Line shuffled = [](int i) { return cat(i * 37 % 200); };
  EXPECT_THAT(note(with("n", shuffled, [](int i) { return cat(i * 37 % 200 / 100); }), "n"),
              is_left_out);
}

// The target is the number of the day.
TEST_F(Prepare, ATableInTheOrderOfItsDatesIsValidatedOnItsLatestRows) {
  const auto by = [&](const std::function<int(int)>& order) {
    return load(table("x,y", 300, [&](int i) { return cat(day(order(i)), ",", order(i) + 0.25); }));
  };
  const auto held_out = [](const PreparedData& data) {
    return targets(data, data.manifest.validation);
  };
  const auto are_from = [](int first) { return AllOf(SizeIs(30), Each(Ge(first))); };
  EXPECT_THAT(held_out(by([](int i) { return 299 - i; })), are_from(270));
  EXPECT_THAT(held_out(by([](int i) { return i % 100; })), are_from(90)) << "three shops";
  EXPECT_THAT(held_out(by([](int i) { return i / 100; })), are_from(2)) << "three days";
  EXPECT_THAT(held_out(by([](int i) { return i * i * i % 307; })), Not(are_from(200)));
  EXPECT_FALSE(by([](int i) { return i < 290 ? 0 : 1; }).manifest.schema.features[0].orders_rows);

  const PreparedData data = by([](int i) { return i; });
  EXPECT_THAT(held_out(data), are_from(270));
  Schema schema = data.manifest.schema;
  EXPECT_DOUBLE_EQ(schema.target.mean, 134.75);
  const double variance =
      baseline_of(data.manifest).loss.value() * std::pow(schema.target.scale, 2);
  EXPECT_NEAR(variance, (30 * 30 - 1) / 12.0, 1e-3);

  // A stored schema repeats its split. That of an earlier version names no time.
  spec_.data.schema = to_json(schema).dump();
  EXPECT_EQ(prepared().value().manifest.inputs(), data.manifest.inputs());
  schema.features[0].orders_rows = false;
  spec_.data.schema = to_json(schema).dump();
  EXPECT_LT(held_out(prepared().value()).front(), 10);
}

TEST_F(Prepare, DatesThatAreWrittenAsNumbersOrderATableToo) {
  const auto has_time = [&](int first, int step) {
    const auto line = [&](int i) { return cat(first + i * step, ",", std::sin(i / 9.0)); };
    return load(table("x,y", 300, line)).manifest.schema.features[0].orders_rows;
  };
  EXPECT_TRUE(has_time(1'600'000'000, 86'400));
  EXPECT_TRUE(has_time(20'200'101, 100));
  EXPECT_FALSE(has_time(500, 10)) << "a table may be sorted by any feature";
}

TEST_F(Prepare, TheLatestRowsAreThoseWithALabel) {
  const PreparedData data =
      load(table("x,y", 300, [](int i) { return cat(day(i), ",", i < 200 ? cat(i + 0.25) : ""); }));
  EXPECT_THAT(targets(data, data.manifest.validation), AllOf(SizeIs(20), Each(Ge(180))));
}

TEST_F(Prepare, ALongTailIsNotClipped) {
  EXPECT_EQ(fate([](int i) { return cat(1e6 / std::pow(1 + i * 37 % 200, 1.5)); }), "number");
}

TEST_F(Prepare, NaIsAClassOnlyAmongNames) {
  const Line regions = [](int i) { return i == 5 ? "?" : i % 2 == 0 ? "NA" : "EU"; };
  EXPECT_THAT(labels(100, regions), ElementsAre("EU", "NA"));
  const Manifest manifest = prepared().value().manifest;
  EXPECT_EQ(manifest.partitions[0].class_counts[1] + manifest.validation.class_counts[1], 50U);
  EXPECT_THAT(labels(100, [](int i) { return i % 3 == 0 ? "NA" : cat(i % 2); }),
              ElementsAre("0", "1"));
  spec_.data.missing = "NA";
  EXPECT_THAT(labels(100, [](int i) { return i % 3 == 0 ? "NA"
                                             : i % 2    ? "a"
                                                        : "b"; }),
              ElementsAre("a", "b"));
}

TEST_F(Prepare, RefusesAFrequentExtremeValueThatColumnsShare) {
  const auto with = [](const char* value) {
    return table("a,b,y", 200, [&](int i) {
      return cat(i % 5 ? cat(30 + i % 13) : value, ",", i % 7, ",",
                 i % 6 ? cat(20.5 + i % 11) : value);
    });
  };
  EXPECT_THAT(error(with("-200")),
              AllOf(HasSubstr("-200 is frequent in 'y', 'a'"), HasSubstr("--set data.missing=-200"),
                    HasSubstr("--set data.clip_outliers=false")));
  EXPECT_EQ(error(with("0")), "");
  EXPECT_EQ(error(table("a,b,y", 200,
                        [](int i) {
                          return cat(i % 3 * (i % 3 + 1) / 2, ",", i % 7 ? i % 2 : 3, ",", i % 2);
                        })),
            "");
  spec_.data.missing = "-200";
  EXPECT_THAT(note(load(with("-200")), "y"), HasSubstr("34 rows left out without a label"));
  EXPECT_THAT(error(with("999")), HasSubstr("--set data.missing=-200,999"));
  spec_.data.clip_outliers = false;
  EXPECT_EQ(error(with("999")), "");
}

TEST_F(Prepare, AFurtherFileFallsBackOnTheConventionsOfTheTrainingFile) {
  const std::string text =
      table("d;x;y", 28, [](int i) { return cat(i + 1, "/11/2021;", i, ",5;", i % 2); });
  spec_.data.validation_path = write("v.csv", "d;x;y\n05/11/2021;4,500;0\n");
  const PreparedData data = load(text);
  EXPECT_EQ(samples(data, data.manifest.validation).at(0),
            samples(data, data.manifest.partitions[0]).at(4));
  write("v.csv", "d,x,y\n11/13/2021,12.5,0\n");
  const PreparedData other = prepared().value();
  EXPECT_EQ(samples(other, other.manifest.validation).at(0),
            samples(other, other.manifest.partitions[0]).at(12));
}

TEST_F(Prepare, KeepsEachCategoryThatRepeats) {
  const PreparedData data =
      load(table("x,y", 3000, [](int i) { return cat("shop", i / 10, ",", i % 2); }));
  EXPECT_EQ(note(data, "x"), "300 categories");
}

TEST_F(Prepare, FewIntegersAreANumberAndCategories) {
  spec_.data.validation_path = write("v.csv", "x,y\n20,0\n020,0\n20.0,0\n15,0\n99,0\n,0\nn.a.,0\n");
  const PreparedData data =
      load(table("x,y", 30, [](int i) { return cat(10 + 10 * (i % 3), ",", i % 3 % 2); }));
  const Schema& schema = data.manifest.schema;
  EXPECT_EQ(parse_schema(to_json(schema).dump()), schema);
  std::vector<std::string> seen;
  for (const std::vector<float>& row : samples(data, data.manifest.validation)) {
    ASSERT_EQ(row.size(), 5U);
    seen.push_back(cat(std::lround(schema.features[0].restored(row[0])), " ", std::lround(row[1]),
                       std::lround(row[2]), std::lround(row[3])));
  }
  // 99 is clipped. A cell without a number gets the mean, and no category.
  EXPECT_THAT(seen,
              ElementsAre("20 010", "20 010", "20 010", "15 100", "70 001", "20 000", "20 000"));
  EXPECT_EQ(note(data, "x"),
            "number and 3 categories; in the validation data, 1 missing and imputed; 1 non-numeric "
            "cell imputed, such as 'n.a.' at v.csv:8; 1 outlier clipped, such as '99' at v.csv:6; "
            "in the validation data, 2 rare or unseen values in the nearest category");

  Schema earlier = schema;
  earlier.features.pop_back();
  earlier.version = 3;
  spec_.data.schema = to_json(earlier).dump();
  EXPECT_EQ(prepared().value().manifest.schema, earlier);
}

TEST_F(Prepare, IntegersGetCategoriesOnlyIfTheRowsShowTheirEffect) {
  spec_.data.validation = 0;
  Rng rng(1);
  // The effects and the noise are uniform from 0 to 100.
  const auto fate_of = [&](int rows, int integers, bool is_code, bool has_classes = false) {
    std::vector<int> effects;
    for (int i = 0; i < integers; ++i)
      effects.push_back(is_code ? static_cast<int>(rng.below(100)) : 100 * i / integers);
    const Line line = [&](int i) {
      const int x = i * integers / rows;
      const int y = effects[static_cast<std::size_t>(x)] + static_cast<int>(rng.below(100));
      return cat(x, ",", has_classes ? cat("class ", y / 50) : cat(y + 0.5));
    };
    return note(load(table("x,y", rows, line)), "x");
  };
  for (const bool has_classes : {false, true}) {
    for (const int integers : {12, 40, 300}) {
      EXPECT_EQ(fate_of(6000, integers, true, has_classes),
                cat("number and ", integers, " categories"));
      EXPECT_EQ(fate_of(6000, integers, false, has_classes), "number");
    }
  }
  const Line rare_and_noisy = [&](int i) {
    return i < 5000 ? cat(i % 10, ",0") : cat(10 + i % 300, ",", rng.below(2));
  };
  EXPECT_EQ(note(load(table("x,y", 6500, rare_and_noisy)), "x").find("categories"),
            std::string::npos);
  EXPECT_EQ(fate_of(60'000, 40, true), "number and 40 categories") << "more rows than the sample";
  EXPECT_EQ(fate_of(400, 40, true), "number and 40 categories");
  EXPECT_EQ(fate_of(399, 40, true), "number");
  spec_.data.max_categories = 39;
  EXPECT_EQ(fate_of(2000, 40, true), "number");
  spec_.data.numeric = "x";
  EXPECT_EQ(fate_of(2000, 30, true), "number");
}

TEST_F(Prepare, ADateGivesItsTimeItsSeasonAndItsWeekday) {
  spec_.data.validation_path = write("v.csv", "x,y\n29.01.2024,0\n");
  const PreparedData data =
      load(table("x,y", 28, [](int i) { return cat("2024-01-", i + 1, ",", i % 2); }));
  const std::vector<Column>& features = data.manifest.schema.features;
  ASSERT_EQ(features.size(), 4U);
  const std::vector<float> row = samples(data, data.manifest.validation).at(0);
  EXPECT_NEAR(features[0].restored(row[0]), 1'706'486'400, 1);  // date -ud 2024-01-29 +%s
  EXPECT_EQ(features[3].categories.at(1), "Mon");
  EXPECT_THAT(std::vector(row.begin() + 3, row.end() - 1), ElementsAre(0, 1, 0, 0, 0, 0, 0));
}

TEST_F(Prepare, OnlyThePartsOfADateThatHaveAnEffectStay) {
  const auto parts =
      [&](const std::function<std::string(int weekday, int hour, int noise)>& target) {
        Rng rng(1);
        const PreparedData data = load(table("x,z,y", 4000, [&](int i) {
          const auto number = static_cast<int>(rng.below(28));
          const auto hour = static_cast<int>(rng.below(24));
          return cat(day(number), " ", hour, ":00,", i % 7, ",",
                     target(number % 7, hour, static_cast<int>(rng.below(100))));
        }));
        std::vector<std::string_view> names;
        for (const Column& feature : data.manifest.schema.features) {
          if (feature.date_part)
            names.push_back(kDateParts.at(static_cast<std::size_t>(*feature.date_part)));
        }
        return names;
      };
  const auto unrelated = [](int, int, int noise) { return cat(noise + 0.5); };
  EXPECT_THAT(parts(unrelated), IsEmpty());
  EXPECT_THAT(
      parts([](int, int hour, int noise) { return cat(noise + 0.5 + (hour > 17 ? 20 : 0)); }),
      ElementsAre("time", "from_midnight", "from_six"));
  EXPECT_THAT(parts([](int weekday, int, int noise) {
                return noise < (weekday > 4 ? 60 : 30) ? "a" : "b";
              }),
              Contains("weekday"));
  spec_.data.numeric = "x";
  EXPECT_THAT(parts(unrelated), SizeIs(kDateParts.size()));
}

TEST_F(Prepare, AColumnOfDatesMayHaveASpreadsheetsDayNumbers) {
  spec_.data.validation_path = write("v.csv", "x,y\n2024-01-29,0\n45320,0\n");
  const PreparedData data =
      load(table("x,y", 28, [](int i) { return cat("2024-01-", i + 1, ",", i % 2); }));
  const auto rows = samples(data, data.manifest.validation);
  EXPECT_EQ(rows.at(0), rows.at(1));
}

TEST_F(Prepare, RefusesARowOfTotalsButKeepsALargeTarget) {
  const auto ending_with = [](const std::string& target) {
    return table("x,y", 101,
                 [&](int i) { return cat(i % 7, ",", i < 100 ? cat(i + 0.5) : target); });
  };
  EXPECT_THAT(error(ending_with("5000")), HasSubstr("t.csv:102: this row's target is the sum"));
  EXPECT_EQ(error(ending_with("5100")), "");
}

TEST_F(Prepare, OnlyAColumnInUseMustBeUnambiguous) {
  const std::string text = table("d;n;x;y", 30, [](int i) {
    return cat("1/", 2 + i % 3, "/2024;", 1 + i % 2, ".200;", i % 7, ";", i % 2);
  });
  EXPECT_THAT(error(text), HasSubstr("t.csv:2: the date '1/2/2024'"));
  spec_.data.ignore = "d";
  EXPECT_THAT(error(text), HasSubstr("t.csv:2: the mark in '1.200'"));
  spec_.data.ignore = "d,n";
  EXPECT_EQ(error(text), "");
}

TEST_F(Prepare, AnOptionOverridesEachGuess) {
  spec_.data.numeric = "x";
  EXPECT_EQ(fate([](int i) { return cat(i); }), "number");
  spec_.data.clip_outliers = false;
  EXPECT_EQ(fate([](int i) { return i == 9 ? "1e30" : cat(i % 5); }), "number");
  spec_.data.missing = "-999";
  EXPECT_EQ(fate([](int i) { return i == 9 ? "-999.0" : cat(i); }),
            "number; 1 missing and imputed");
  spec_.data.numeric.clear();
  spec_.data.categorical = "x";
  spec_.data.max_categories = 3;
  EXPECT_EQ(fate([](int i) { return cat(std::min(i % 8, 4)); }),
            "3 categories, the limit of data.max_categories; 50 rare or unseen values");
  spec_.data.categorical.clear();
  spec_.data.ignore = "x";
  EXPECT_EQ(fate([](int i) { return cat(i % 5); }), "left out by --ignore");
}

TEST_F(Prepare, TheTargetsDecideTheTaskUnlessTheUserDoes) {
  EXPECT_THAT(labels(30, [](int i) { return i % 3 == 0   ? "10"
                                            : i % 3 == 1 ? "9.0"
                                                         : "9"; }),
              ElementsAre("9", "10"));
  EXPECT_THAT(labels(30, [](int i) { return i % 2 ? "oak" : "ash"; }), ElementsAre("ash", "oak"));
  EXPECT_THAT(labels(30, [](int i) { return i == 3 ? "oops" : cat(i % 2); }),
              ElementsAre("0", "1"));
  EXPECT_THAT(labels(30, [](int i) { return cat(i % 3 * 0.5); }), IsEmpty());
  EXPECT_THAT(labels(100, [](int i) { return i < 5 ? "2+" : cat(i % 2); }),
              ElementsAre("0", "1", "2+"));
  EXPECT_THAT(labels(18, [](int i) { return cat(i * 1000); }), IsEmpty());
  EXPECT_EQ(labels(260, [](int i) { return cat(i % 26); }).size(), 26U);
  const Line counts = [](int i) { return cat(i < 26 ? i : i % 5); };
  EXPECT_THAT(labels(260, counts), IsEmpty());
  spec_.data.task = store::LearningTask::Classification;
  EXPECT_EQ(labels(260, counts).size(), 26U);
  spec_.data.task = store::LearningTask::Regression;
  EXPECT_THAT(labels(30, [](int i) { return cat(i % 2); }), IsEmpty());
}

TEST_F(Prepare, CountsTheRowsThatItLeavesOut) {
  const PreparedData data = load(table("x,y", 200, [](int i) {
    return cat(i % 7, ",",
               i == 1   ? ""
               : i == 2 ? "NA"
               : i == 3 ? "tbd"
               : i == 4 ? "1e9"
                        : cat(i * 0.5));
  }));
  EXPECT_EQ(data.manifest.partitions[0].rows + data.manifest.validation.rows, 197U);
  EXPECT_THAT(note(data, "y"),
              AllOf(HasSubstr("2 rows left out without a label"), HasSubstr("'tbd' at t.csv:5")));
  EXPECT_EQ(data.manifest.schema.target.high, Column{}.high);
  spec_.data.validation_path = write("v.csv", "x,y\n1,1e9\n1,2\n");
  EXPECT_EQ(prepared().value().manifest.validation.rows, 2U);
}

TEST_F(Prepare, EncodesByTheTrainingRowsAlone) {
  spec_.data.validation_path = write("v.csv", "y,c,x\nb,red,100\na,new,\n");
  const PreparedData data = load("x,c,y\n1,red,a\n3,red,b\n1,blue,a\n3,blue,a\n,blue,b\n");
  // The inputs are x, whether x is missing, blue and red.
  EXPECT_THAT(samples(data, data.manifest.partitions[0]),
              ElementsAre(ElementsAre(-1, 0, 0, 1, 0), ElementsAre(1, 0, 0, 1, 1),
                          ElementsAre(-1, 0, 1, 0, 0), ElementsAre(1, 0, 1, 0, 0),
                          ElementsAre(0, 1, 1, 0, 1)));
  EXPECT_THAT(samples(data, data.manifest.validation),
              ElementsAre(ElementsAre(9, 0, 0, 1, 1), ElementsAre(0, 1, 0, 0, 0)));
  const Baseline baseline = baseline_of(data.manifest);
  EXPECT_EQ(baseline.accuracy, 0.5);
  EXPECT_DOUBLE_EQ(baseline.loss.value(), -(std::log(0.6) + std::log(0.4)) / 2);
}

TEST_F(Prepare, ARandomSplitHasEachRowOnceAndKeepsItsRowsOutOfTheStatistics) {
  const std::string text = table("x,y", 50, [](int i) { return cat(i + 0.5, ",", i * i); });
  const PreparedData data = load(text);
  const Schema& schema = data.manifest.schema;
  ASSERT_EQ(data.manifest.validation.rows, 5U);
  std::set<double> seen;
  double squares = 0;
  double errors = 0;
  for (const Part* part : {&data.manifest.partitions[0], &data.manifest.validation}) {
    for (const std::vector<float>& row : samples(data, *part)) {
      const double i = std::round(schema.features[0].restored(row[0]) - 0.5);
      EXPECT_NEAR(schema.target.restored(row[1]), i * i, 1e-3);
      seen.insert(i);
      part == &data.manifest.partitions[0] ? squares += row[0] * row[0] : errors += row[1] * row[1];
    }
  }
  EXPECT_EQ(seen.size(), 50U);
  EXPECT_NEAR(squares, 45, 1e-4);
  const double mean = data.manifest.validation.target_sum / 5;
  EXPECT_NEAR(baseline_of(data.manifest).loss.value(), errors / 5 - mean * mean, 1e-5);
  ++spec_.run.seed;
  EXPECT_NE(load(text).manifest.inputs(), data.manifest.inputs());
}

TEST_F(Prepare, OneErrorNamesAllFaultyColumns) {
  spec_.data.ignore = "a,x";
  spec_.data.categorical = "b";
  EXPECT_THAT(error("x,label\n1,2\n"), HasSubstr("t.csv: there are no columns 'y', 'a', 'b'"));
  spec_.data.ignore = spec_.data.categorical = "";
  EXPECT_THAT(error(table("c,e,y", 9, [](int i) { return cat("1,,", i % 2); })),
              HasSubstr("no feature. 'c' is left out: constant. 'e' is left out: empty"));
  EXPECT_THAT(error("x,y\n1,a\n2,a\n"), HasSubstr("t.csv: the target 'y' is 'a' in all rows"));
  EXPECT_THAT(error("x,y\n"), HasSubstr("t.csv: the table has no rows"));
  spec_.data.validation_path = write("v.csv", "y,other\n1,1\n");
  EXPECT_THAT(error("a,b,y\n1,2,0\n2,1,1\n"), HasSubstr("v.csv: there are no columns 'a', 'b'"));
}

TEST_F(Prepare, AnEarlierSchemaStaysAsItIs) {
  const Schema schema = load("x,c,y\n1,u,a\n3,u,b\n1,v,a\n3,v,b\n1,u,a\n3,v,b\n").manifest.schema;
  spec_.data.schema = to_json(schema).dump();
  spec_.data.target.clear();
  EXPECT_EQ(load("y,c,x\na,w,50\na,w,60\na,w,70\n").manifest.schema, schema);
  EXPECT_THAT(error("x,c,y\n1,u,a\n1,u,c\n"), HasSubstr("t.csv:3: the model has no class 'c'"));
  spec_.data.target = "x";
  EXPECT_THAT(error("x,c,y\n1,u,a\n"), HasSubstr("the target is one of the model's features"));
}

TEST_F(Prepare, ReusesOnlyWholeDataOfTheSameInputAndOptions) {
  const auto text = [](int shift) {
    return table("x,y", 30, [&](int i) { return cat(i % 4 + shift, ",", i % 2); });
  };
  const PreparedData first = load(text(0));
  EXPECT_EQ(prepared().value().folder, first.folder);
  EXPECT_EQ(conversions_, 1);

  // The damaged file keeps its size and its time.
  const fs::path inputs = first.folder / first.manifest.partitions[0].inputs_file();
  std::string bytes = store::read_file(inputs).value();
  const auto time = fs::last_write_time(inputs);
  bytes.back() ^= 1;
  ASSERT_TRUE(store::write_file(inputs, bytes));
  fs::last_write_time(inputs, time);
  store::RunSpec copied = spec_;
  copied.data.path = first.folder;
  EXPECT_THAT(to_string(prepare(copied, {}).error()),
              HasSubstr("partition-0-inputs.npy: the file is damaged"));
  EXPECT_EQ(prepared().value().manifest, first.manifest);
  EXPECT_EQ(conversions_, 2);
  EXPECT_EQ(prepare(copied, {}).value().manifest, first.manifest);

  spec_.data.validation = 0.2;
  EXPECT_EQ(prepared().value().manifest.validation.rows, 6U);
  EXPECT_GT(load(text(10)).manifest.schema.features[0].mean, 10);
}

TEST_F(Prepare, AnInterruptedConversionLeavesNothingThatLooksWhole) {
  const std::string text = table("x,y", 600, [](int i) { return cat(i % 4, ",", i % 2); });
  write("t.csv", text);
  int calls = 0;
  const auto interrupt = [&](std::string_view activity, double) {
    if (activity.starts_with("encoding") && ++calls == 2) throw std::runtime_error("interrupted");
  };
  EXPECT_THROW((void)prepare(spec_, interrupt), std::runtime_error);
  EXPECT_EQ(prepared().value().manifest.partitions[0].rows, 540U);
  EXPECT_EQ(conversions_, 1);

  spec_.run.seed = 2;
  const auto append = [&](std::string_view, double) { write("t.csv", text + "1,1\n"); };
  EXPECT_THAT(prepare(spec_, append).error().what, HasSubstr("has changed while it was read"));
}

TEST_F(Prepare, MappingRefusesAClassThatTheModelLacks) {
  const PreparedData data = load(table("x,y", 30, [](int i) { return cat(i % 4, ",", i % 3); }));
  Schema fewer = data.manifest.schema;
  fewer.labels.pop_back();
  EXPECT_THAT(map_part(data.folder, data.manifest.partitions[0], fewer).error().what,
              HasSubstr("invalid class"));
  Part longer = data.manifest.partitions[0];
  ++longer.rows;
  EXPECT_EQ(map_part(data.folder, longer, data.manifest.schema).error().code, Code::Corruption);
}

TEST_F(Prepare, AFolderOfImagesEqualsItsArrayAndNamesACorruptImage) {
  std::string pixels;
  std::vector<float> classes;
  for (int i = 0; i < 20; ++i) {
    write(cat("pictures/", i < 10 ? "10" : "9", "/", 100 + i, ".pgm"), grey_image(10 * i));
    pixels += std::string(4, static_cast<char>(10 * i));
    classes.push_back(i < 10 ? 10 : 9);
  }
  write("pictures/9/z.png", "not an image");
  spec_.data = {
      .name = kind_of_files(top_ / "pictures", false), .path = top_ / "pictures", .validation = 0};
  const PreparedData folder = prepared().value();
  EXPECT_THAT(folder.manifest.schema.labels, ElementsAre("9", "10"));
  EXPECT_EQ(folder.manifest.schema.image->mean, std::vector{95.0});
  EXPECT_THAT(note(folder, top_ / "pictures/9/z.png"), StartsWith("left out"));

  const std::uint64_t shape[] = {20, 2, 2};
  spec_.data.path = write("x.npy", npy_header(kNpyUint8, shape) + pixels);
  spec_.data.target = write("y.npy", npy_header(kNpyFloat32, {shape, 1}) +
                                         std::string(reinterpret_cast<char*>(classes.data()), 80));
  EXPECT_EQ(kind_of_files(spec_.data.path, false), "images");
  const PreparedData array = prepared().value();
  EXPECT_EQ(samples(array, array.manifest.partitions[0]),
            samples(folder, folder.manifest.partitions[0]));
}

TEST_F(Prepare, AllImagesOfASetShareTheRangeOfIts16BitImages) {
  const auto deep_image = [](int value) {
    return cat("P5 1 1 65535\n", static_cast<char>(value / 256), static_cast<char>(value % 256));
  };
  // The sample of images that decides the shape misses the brightest one.
  for (int i = 0; i < 200; ++i)
    write(cat("p/", i / 100, "/", 100 + i, ".pgm"), deep_image(i == 1 ? 1000 : i));
  write("v/0/1.pgm", deep_image(3));
  write("v/0/2.pgm", grey_image(85));
  write("v/1/bright.pgm", deep_image(60000));
  spec_.data = {.name = "images", .path = top_ / "p", .validation_path = top_ / "v"};
  const PreparedData data = prepared().value();
  const ImageInputs& inputs = *data.manifest.schema.image;
  EXPECT_EQ(inputs.white_level, 1023);
  const auto rows = samples(data, data.manifest.validation);
  EXPECT_NEAR(rows.at(0)[0] * inputs.scale[0] + inputs.mean[0], 3, 1e-3);
  EXPECT_NEAR(rows.at(1)[0] * inputs.scale[0] + inputs.mean[0], 341, 1e-3);
  EXPECT_THAT(note(data, top_ / "v/1/bright.pgm"), HasSubstr("values up to 60000"));

  for (const char* name : {"q/0/1.pgm", "q/1/1.pgm"}) write(name, grey_image(1));
  spec_.data.path = top_ / "q";
  const PreparedData shallow = prepared().value();
  EXPECT_THAT(note(shallow, top_ / "v/0/1.pgm"), HasSubstr("would be black"));
  EXPECT_EQ(samples(shallow, shallow.manifest.validation).at(1)[0], 233 - 1);
}

TEST_F(Prepare, WritesThroughNoLinkInTheFolderOfRuns) {
  const fs::path own = write("own/incomplete/thesis", "text");
  const fs::path cache = top_ / "runs/prepared";
  const std::string text = table("x,y", 30, [](int i) { return cat(i % 4, ",", i % 2); });
  fs::create_directory(top_ / "runs");
  fs::create_symlink(top_ / "own", cache);
  EXPECT_THAT(error(text), HasSubstr("prepared: this is a link"));
  fs::remove(cache);
  fs::create_directory(cache);
  fs::create_symlink(top_ / "own/new", cache / ".lock");
  EXPECT_THAT(error(text), HasSubstr(".lock: this is a link"));
  fs::remove(cache / ".lock");
  ASSERT_EQ(mkfifo((cache / ".lock").c_str(), 0600), 0);
  EXPECT_THAT(error(text), HasSubstr(".lock: the lock file cannot be opened"));
  fs::remove(cache / ".lock");
  fs::create_symlink(top_ / "own", cache / ".paceline-incomplete");
  EXPECT_EQ(error(text), "");
  EXPECT_THAT(store::list_folder(top_ / "own").value(), ElementsAre(own.parent_path()));
  EXPECT_TRUE(fs::exists(own));
}

TEST_F(Prepare, TheFoldersTrainAndTestAreNoClasses) {
  for (const char* name : {"Training/a", "Training/b", "seg_test/a"})
    write(cat("p/", name, "/1.pgm"), grey_image(1));
  spec_.data = {.name = "images", .path = top_ / "p"};
  EXPECT_THAT(prepared().error().fix,
              AllOf(HasSubstr("p/Training --validation "), HasSubstr("p/seg_test")));
}

// The target of row i is i, so each sample tells where it comes from.
class Partition : public Prepare {
 protected:
  Partition() {
    spec_.data.task = store::LearningTask::Regression;
    spec_.sync.policy = "bsp";
    spec_.data.prepared = out_;
  }

  std::string write_rows(const std::string& name, int first, int count) const {
    return write(name, table("x,y", count, [&](int i) { return cat(i % 7, ",", first + i); }));
  }
  Result<Manifest> split(
      const Partitioning& how, const OnProgress& on_progress = [](auto, auto) {}) {
    spec_.data.partitions = static_cast<std::uint32_t>(how.partitions());
    return partition(spec_, how, out_, on_progress);
  }
  std::vector<int> rows_of(const Manifest& manifest, const Part& part) const {
    return targets({out_, manifest}, part);
  }
  std::string refusal() const {
    const auto set = open_training_set(spec_);
    return set ? "" : to_string(set.error());
  }

  fs::path out_ = top_ / "parts";
};

TEST_F(Partition, ShufflesEachRowIntoOnePartAndLimitsTheValidationSet) {
  const Partitioning how{{write_rows("a.csv", 0, 400), write_rows("b.csv", 400, 600)}, 7, 20};
  const Manifest manifest = split(how).value();
  EXPECT_EQ(manifest.partition_sizes(), std::vector<std::uint64_t>(7, 140));
  const std::vector<int> validation = rows_of(manifest, manifest.validation);
  ASSERT_EQ(validation.size(), 20U);
  EXPECT_GT(validation.back(), 950);
  std::set<int> seen(validation.begin(), validation.end());
  for (const Part& part : manifest.partitions) {
    const std::vector<int> rows = rows_of(manifest, part);
    EXPECT_NEAR(rows[70], 500, 10);  // Each partition has its share of a sorted file.
    seen.insert(rows.begin(), rows.end());
  }
  EXPECT_EQ(seen.size(), 1000U);

  // An earlier model's schema needs no profile, and gives the same parts.
  fs::remove_all(out_);
  spec_.data.schema = to_json(manifest.schema).dump();
  EXPECT_EQ(split(how).value().inputs(), manifest.inputs());
  fs::remove_all(out_);
  spec_.data.validation = 0;
  const std::string first = split(how).value().inputs();
  fs::remove_all(out_);
  ++spec_.run.seed;
  EXPECT_NE(split(how).value().inputs(), first);
}

TEST_F(Partition, ATimeSeriesLeavesRowsInEachPartitionAndLimitsItsValidationSet) {
  const auto month = [&](const char* name, int first, int count) {
    return write(name,
                 table("x,y", count, [&](int i) { return cat(day(first + i), ",", first + i); }));
  };
  const std::vector<std::string> files{month("a.csv", 0, 280), month("b.csv", 280, 20)};
  const Manifest shuffled = split({files, 2, 3}).value();
  EXPECT_THAT(rows_of(shuffled, shuffled.validation), ElementsAre(297, 298, 299));
  fs::remove_all(out_);
  EXPECT_THAT(split({files, {}}).value().partition_sizes(), ElementsAre(252, 18));
}

TEST_F(Partition, KeepsFilesOfOneClassEachUnderOneSchema) {
  spec_.data = {.name = "table", .target = "y", .validation = 0};
  Partitioning how{{write("a.csv", "x,y\n1,oak\n1,oak\n"), write("b.csv", "x,y\n3,ash\n")}, {}};
  const Manifest manifest = split(how).value();
  EXPECT_THAT(manifest.partitions[0].class_counts, ElementsAre(0, 2));
  EXPECT_THAT(manifest.partitions[1].class_counts, ElementsAre(1, 0));
  fs::remove_all(out_);
  how.files.push_back(write("c.csv", "y,x\nash,2\n"));
  EXPECT_THAT(to_string(split(how).error()), HasSubstr("c.csv: it has the column 'y' where"));
  write("c.csv", "x,y\n2,\n");
  EXPECT_THAT(to_string(split(how).error()),
              HasSubstr("c.csv: this file gives its partition no sample"));
  EXPECT_FALSE(fs::exists(out_));
}

TEST_F(Partition, ReplacesOnlyItsOwnDraft) {
  const std::string file = write_rows("a.csv", 0, 600);
  const auto interrupt = [](std::string_view activity, double) {
    if (activity.starts_with("encoding")) throw std::runtime_error("interrupted");
  };
  EXPECT_THROW((void)split({{file}, 5}, interrupt), std::runtime_error);
  EXPECT_THAT(refusal(), HasSubstr("manifest.json: this file is missing"));
  ASSERT_TRUE(split({{file}, 2}));
  EXPECT_THAT(split({{file}, 3}).error().what, HasSubstr("not empty"));
  EXPECT_THAT(find_parts(out_).value().held, ElementsAre(0, 1));
}

TEST_F(Partition, AHostReadsOnlyWhatItHoldsAndNamesEachFault) {
  const Manifest manifest = split({{write_rows("a.csv", 0, 100)}, 3}).value();
  const auto copy = [&](const char* from, const char* to) {
    fs::copy_file(out_ / from, out_ / to, fs::copy_options::overwrite_existing);
  };
  copy("partition-0-targets.npy", "partition-1-targets.npy");

  // With all partitions, the damage shows only at the first use.
  const TrainingSet all = open_training_set(spec_).value();
  const auto open = [](const TrainingSet& set, std::uint64_t sample) {
    const Status opened = set.open_samples({&sample, 1});
    return opened ? "" : to_string(opened.error());
  };
  EXPECT_EQ(open(all, 29) + open(all, 60), "");
  EXPECT_THAT(open(all, 30), HasSubstr("partition-1-targets.npy: the file is damaged"));
  EXPECT_THAT(open(all, 90), HasSubstr("sample 90"));
  EXPECT_THAT(refusal(), HasSubstr("partition-1-targets.npy: the file is damaged"));

  // With a subset, new damage shows at the start.
  fs::remove(out_ / ".partition-1-targets.npy.verified");
  remove_part(out_, manifest.partitions[0]);
  remove_part(out_, manifest.validation);
  EXPECT_THAT(refusal(), HasSubstr("partition-1-targets.npy: the file is damaged"));
  fs::remove(out_ / "partition-1-targets.npy");
  EXPECT_THAT(refusal(), HasSubstr("partition-1-targets.npy: this file is missing"));
  remove_part(out_, manifest.partitions[1]);
  const TrainingSet own = open_training_set(spec_).value();
  EXPECT_THAT(own.partitions.held, ElementsAre(2));
  EXPECT_THAT(open(own, 59), HasSubstr("partition-1, which is not here"));
  float input = 0;
  EXPECT_EQ(own.examples.read(61, &input), samples({out_, manifest}, manifest.partitions[2])[1][1]);

  copy("partition-2-inputs.npy", "partition-3-inputs.npy");
  EXPECT_THAT(refusal(), HasSubstr("partition-3-inputs.npy: the file belongs to another"));
  remove_part(out_, {"partition-3"});
  remove_part(out_, manifest.partitions[2]);
  EXPECT_TRUE(is_prepared(out_));
  EXPECT_THAT(refusal(), HasSubstr("a manifest, but no partition"));
}

TEST_F(Partition, AFileThatChangesUnderItsReaderIsNamedAndCrashesNothing) {
  const Manifest manifest = split({{write_rows("a.csv", 0, 20'000)}, 3}).value();
  const TrainingSet set = open_training_set(spec_).value();
  const Examples validation = open_test_set(spec_.data).value();
  const auto train_on = [&](std::uint64_t sample) {
    EXPECT_TRUE(set.open_samples({&sample, 1}));
    float input = 0;
    const float target = set.examples.read(sample, &input);
    EXPECT_TRUE(set.examples.is_regression() || target < static_cast<float>(set.examples.outputs));
    const Status unchanged = set.examples.check_unchanged();
    return unchanged ? "" : to_string(unchanged.error());
  };
  const std::uint64_t last = set.examples.size - 1;
  const std::uint64_t middle = last / 2;
  EXPECT_EQ(train_on(0) + train_on(middle) + train_on(last), "");

  // After a rename, the reader keeps the old bytes.
  fs::rename(write("other", "text"), out_ / "partition-0-inputs.npy");
  EXPECT_EQ(train_on(0), "");

  const fs::path overwritten = out_ / "partition-1-targets.npy";
  const auto written = fs::last_write_time(overwritten);
  std::fstream(overwritten) << std::string(fs::file_size(overwritten), 'x');
  fs::last_write_time(overwritten, written + std::chrono::seconds(1));  // The clock may be coarse.
  EXPECT_THAT(train_on(middle), HasSubstr("partition-1-targets.npy: the file has changed"));

  fs::resize_file(out_ / "partition-2-inputs.npy", 0);
  EXPECT_THAT(train_on(last), HasSubstr("partition-2-inputs.npy: the file has changed"));

  fs::resize_file(out_ / "validation-inputs.npy", 200);
  EXPECT_FALSE(validation.check_unchanged());
}

TEST(ClassSkew, TellsSortedPartitionsFromShuffledOnes) {
  const auto skew = [](const std::vector<std::vector<std::uint64_t>>& partitions) {
    Manifest manifest;
    manifest.schema.labels.resize(partitions.front().size());
    for (const auto& counts : partitions)
      manifest.partitions.push_back(
          {.rows = std::reduce(counts.begin(), counts.end()), .class_counts = counts});
    return class_skew(manifest);
  };
  EXPECT_NEAR(skew({{900, 0, 0, 0}, {0, 50, 50, 0}}), 1, 0.01);
  EXPECT_NEAR(skew({{900, 100}, {100, 900}}), 0.8, 0.01);
  EXPECT_EQ(skew({{900, 100}, {90, 10}}), 0);
  EXPECT_EQ(skew({{1, 1, 0, 0}, {0, 1, 1, 0}, {0, 0, 1, 1}}), 0)
      << "so few samples differ by chance";
  EXPECT_EQ(skew({{5, 7}}), 0);
}

TEST_F(Partition, AHostileFolderNeitherOverwritesAFileNorBlocks) {
  const Manifest manifest = split({{write_rows("a.csv", 0, 100)}, 2}).value();
  const fs::path own = write("thesis", "text");
  const auto removed = [&](const char* name) {
    fs::remove(out_ / name);
    return out_ / name;
  };
  fs::create_symlink(own, removed(".partition-0-inputs.npy.verified"));
  ASSERT_EQ(mkfifo(removed(".partition-0-targets.npy.verified").c_str(), 0600), 0);
  fs::resize_file(out_ / ".partition-1-inputs.npy.verified", std::uint64_t{100} << 30U);
  for (const Part& part : manifest.partitions) EXPECT_TRUE(verify_part(out_, part));
  EXPECT_EQ(refusal(), "");
  fs::create_symlink(own, out_ / "new-inputs.npy");
  EXPECT_FALSE(PartWriter(out_, "new", manifest.schema).finish());
  EXPECT_EQ(store::read_file(own), "text");

  ASSERT_EQ(mkfifo(removed("partition-1-inputs.npy").c_str(), 0600), 0);
  EXPECT_THAT(refusal(), HasSubstr("partition-1-inputs.npy: this is a pipe"));
  fs::resize_file(manifest_file(out_), std::uint64_t{100} << 30U);
  EXPECT_THAT(refusal(), HasSubstr("manifest.json: the file is larger than"));
  ASSERT_EQ(mkfifo(removed("manifest.json").c_str(), 0600), 0);
  EXPECT_THAT(refusal(), HasSubstr("manifest.json: this is a pipe"));
}

TEST_F(Partition, AChecksumDoesNotVouchForAnInfiniteValue) {
  Part part = split({{write_rows("a.csv", 0, 100)}, 1}).value().partitions[0];
  std::string bytes = store::read_file(out_ / part.inputs_file()).value();
  bytes.replace(bytes.size() - 4, 4, "\0\0\x80\x7f", 4);
  write("parts/" + part.inputs_file(), bytes);
  part.inputs_sha256 = sha256_hex(bytes);
  EXPECT_THAT(verify_part(out_, part).error().what, HasSubstr("not finite"));
  EXPECT_FALSE(verify_part(out_, part));
}

TEST(Splitter, TakesOneValidationSampleFromEachStretch) {
  for (const double share : {0.0, 0.1, 0.37, 0.9, 1.0}) {
    Splitter splitter(share, 1);
    double held_out = 0;
    for (int sample = 1; sample <= 1000; ++sample) {
      held_out += splitter.next() == Split::Test ? 1 : 0;
      ASSERT_NEAR(held_out, share * sample, 1.5) << share;
    }
  }
}

TEST(ManifestFuzz, HoldsOnItsCorpus) {
  int accepted = 0;
  for (const auto& entry : fs::directory_iterator(PACELINE_CORPUS "/manifest_fuzz")) {
    const std::string bytes = store::read_file(entry.path()).value();
    fuzz_manifest(bytes);
    accepted += parse_manifest(bytes) ? 1 : 0;
  }
  EXPECT_GT(accepted, 0);
}

}  // namespace prepare_test
}  // namespace paceline::trainers
