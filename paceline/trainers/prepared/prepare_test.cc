#include "paceline/trainers/prepared/prepare.h"

#include <cmath>
#include <filesystem>
#include <fstream>
#include <set>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <nlohmann/json.hpp>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/prepared/conversion.h"
#include "paceline/trainers/tabular/npy.h"
#include "tests/fuzz/trainers/prepared/manifest_fuzz_target.h"

namespace paceline::train {
namespace prepare_test {

namespace fs = std::filesystem;
using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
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

  EXPECT_THAT(fate([](int i) { return cat(1000 + 7 * i); }), StartsWith("left out: a row counter"));
  EXPECT_THAT(fate([](int i) { return cat(i * 37 % 200); }), StartsWith("left out: a row counter"));
  EXPECT_THAT(fate([](int i) { return cat("name ", i); }),
              StartsWith("left out: texts that rarely"));
  EXPECT_THAT(fate([](int i) { return cat(i % 4 ? "" : "A/", i); }),
              StartsWith("left out: numbers mixed"));
  EXPECT_EQ(fate([](int) { return "7"; }), "left out: constant");
  EXPECT_EQ(fate([](int) { return "same"; }), "left out: constant");
  EXPECT_EQ(fate([](int) { return ""; }), "left out: empty");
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
            "3 categories; 50 rare or unseen values");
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
  EXPECT_EQ(data.manifest.train.rows + data.manifest.validation.rows, 196U);
  EXPECT_THAT(note(data, "y"), AllOf(HasSubstr("2 rows left out without a label"),
                                     HasSubstr("'tbd' at t.csv:5"), HasSubstr("'1e9' at t.csv:6")));
  EXPECT_NEAR(data.manifest.schema.target.scale, 29, 2);
  spec_.data.validation_path = write("v.csv", "x,y\n1,1e9\n1,2\n");
  EXPECT_EQ(prepared().value().manifest.validation.rows, 2U);
}

TEST_F(Prepare, EncodesByTheTrainingRowsAlone) {
  spec_.data.validation_path = write("v.csv", "y,c,x\nb,red,100\na,new,\n");
  const PreparedData data = load("x,c,y\n1,red,a\n3,red,b\n1,blue,a\n3,blue,a\n,blue,b\n");
  // The inputs are x, whether x is missing, blue and red.
  EXPECT_THAT(samples(data, data.manifest.train),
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
  for (const Part* part : {&data.manifest.train, &data.manifest.validation}) {
    for (const std::vector<float>& row : samples(data, *part)) {
      const double i = std::round(schema.features[0].restored(row[0]) - 0.5);
      EXPECT_NEAR(schema.target.restored(row[1]), i * i, 1e-3);
      seen.insert(i);
      part == & data.manifest.train ? squares += row[0] * row[0] : errors += row[1] * row[1];
    }
  }
  EXPECT_EQ(seen.size(), 50U);
  EXPECT_NEAR(squares, 45, 1e-4);
  EXPECT_NEAR(baseline_of(data.manifest).loss.value(), errors / 5, 1e-5);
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
  const fs::path inputs = first.folder / first.manifest.train.inputs_file();
  std::string bytes = store::read_file(inputs).value();
  const auto time = fs::last_write_time(inputs);
  bytes.back() ^= 1;
  ASSERT_TRUE(store::write_file(inputs, bytes));
  fs::last_write_time(inputs, time);
  store::RunSpec copied = spec_;
  copied.data.path = first.folder;
  EXPECT_THAT(to_string(prepare(copied, {}).error()),
              HasSubstr("train-inputs.npy: the file is damaged"));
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
  EXPECT_EQ(prepared().value().manifest.train.rows, 540U);
  EXPECT_EQ(conversions_, 1);

  spec_.run.seed = 2;
  const auto append = [&](std::string_view, double) { write("t.csv", text + "1,1\n"); };
  EXPECT_THAT(prepare(spec_, append).error().what, HasSubstr("has changed while it was read"));
}

TEST_F(Prepare, MappingRefusesAClassThatTheModelLacks) {
  const PreparedData data = load(table("x,y", 30, [](int i) { return cat(i % 4, ",", i % 3); }));
  Schema fewer = data.manifest.schema;
  fewer.labels.pop_back();
  EXPECT_THAT(map_part(data.folder, data.manifest.train, fewer).error().what,
              HasSubstr("invalid class"));
  Part longer = data.manifest.train;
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
  EXPECT_EQ(samples(array, array.manifest.train), samples(folder, folder.manifest.train));
}

TEST_F(Prepare, TheFoldersTrainAndTestAreNoClasses) {
  for (const char* name : {"Training/a", "Training/b", "seg_test/a"})
    write(cat("p/", name, "/1.pgm"), grey_image(1));
  spec_.data = {.name = "images", .path = top_ / "p"};
  EXPECT_THAT(prepared().error().fix,
              AllOf(HasSubstr("p/Training --validation "), HasSubstr("p/seg_test")));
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
}  // namespace paceline::train
