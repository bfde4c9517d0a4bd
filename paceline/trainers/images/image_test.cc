#include "paceline/trainers/images/image.h"

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <functional>

#include <gmock/gmock.h>
#include <sys/stat.h>

#include "paceline/base/text.h"
#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fuzz/trainers/images/image_fuzz_target.h"

namespace paceline::trainers::image_test {

namespace fs = std::filesystem;
using ::testing::Each;
using ::testing::ElementsAre;
using ::testing::HasSubstr;

// These files of the corpus all show the same 12 x 8 pixels, in colour or only their red channel.
// The PNG files with 16 bits or transparency also have a gamma, which must have no effect.
constexpr std::string_view kColourFiles[] = {"rgb.jpg", "progressive.jpg", "cmyk.jpg",
                                             "rgb.png", "interlaced.png",  "rgb.ppm"};
constexpr std::string_view kGreyFiles[] = {"grey.jpg", "grey16.png", "grey10.pgm"};

int pattern(int channel, int y, int x) {
  if (channel == 0) return 10 + 20 * x + y;
  return channel == 1 ? 20 + 25 * y : 200 - 5 * x - 10 * y;
}

std::string fixture(std::string_view name) {
  std::ifstream file(cat(PACELINE_CORPUS "/image_fuzz/", name), std::ios::binary);
  EXPECT_TRUE(file) << name;
  return {std::istreambuf_iterator<char>(file), {}};
}

std::string error_of(std::string_view bytes) {
  const auto image = decode_image(bytes);
  return image ? "no error" : to_string(image.error());
}

// `expected` gets the channel, the row and the column, and returns a value from 0 to 255.
void expect_image(std::string_view bytes, const Shape& shape, double tolerance,
                  const std::function<double(int, int, int)>& expected) {
  const auto image = decode_image(bytes);
  ASSERT_TRUE(image) << to_string(image.error());
  ASSERT_EQ(image->shape, shape);
  const auto width = static_cast<int>(shape.width);
  for (int i = 0; i < shape.size(); ++i) {
    const double value = image->pixels.data()[i] / (image->is_16_bit ? 257.0 : 1.0);
    ASSERT_NEAR(value, expected(i / 96, i % 96 / width, i % width), tolerance) << i;
  }
}

void expect_pattern(std::string_view name, int channels) {
  SCOPED_TRACE(name);
  expect_image(fixture(name), {channels, 8, 12}, name.ends_with(".jpg") ? 3 : 0.6, pattern);
}

TEST(DecodeImage, GivesTheSamePixelsForEachEncoding) {
  for (const auto name : kColourFiles) expect_pattern(name, 3);
  for (const auto name : kGreyFiles) expect_pattern(name, 1);
  EXPECT_EQ(decode_image(fixture("grey16.png")).value().pixels[0], 10 * 256 + 128);
}

TEST(DecodeImage, AppliesEachExifOrientation) {
  // For each orientation, the stored row and column that a viewer shows at (y, x).
  const auto stored = [](int orientation, int y, int x) {
    const std::pair<int, int> places[] = {{y, x},      {y, x}, {y, 11 - x}, {7 - y, 11 - x},
                                          {7 - y, x},  {x, y}, {7 - x, y},  {7 - x, 11 - y},
                                          {x, 11 - y}, {y, x}};
    return places[orientation];
  };
  for (char orientation = 0; orientation <= 9; ++orientation) {
    SCOPED_TRACE(static_cast<int>(orientation));
    std::string jpeg = fixture("rotated.jpg");  // Its EXIF data is big-endian.
    jpeg[jpeg.find("MM") + 19] = orientation;
    const Shape shape = orientation >= 5 && orientation <= 8 ? Shape{3, 12, 8} : Shape{3, 8, 12};
    const auto shown = [&](int channel, int y, int x) {
      const auto [row, column] = stored(orientation, y, x);
      return pattern(channel, row, column);
    };
    expect_image(jpeg, shape, 3, shown);
    if (orientation == 6) expect_image(fixture("rotated.png"), shape, 0, shown);  // Little-endian.
  }
}

TEST(DecodeImage, PutsTransparentPixelsOnABackgroundThatShowsThem) {
  const auto on_white = [](int channel, int y, int x) {
    return 255 - (255 - pattern(channel, y, x)) * (20 * x / 255.0);
  };
  expect_image(fixture("rgba16.png"), {3, 8, 12}, 1, on_white);
  expect_image(fixture("grey_alpha.png"), {1, 8, 12}, 0.5, on_white);
  expect_image(fixture("palette.png"), {3, 8, 12}, 0.5, [](int channel, int y, int x) {
    const double opacity = y == 0 && x < 3 ? 100 * x / 255.0 : 1;
    return 255 - (255 - pattern(channel, y, x)) * opacity;
  });
  EXPECT_THAT(fitted(decode_image(fixture("white_drawing.png")).value(), {1, 1, 3}).pixels,
              ElementsAre(255, 100, 0));
}

TEST(DecodeImage, RefusesEachTruncationAndPrintsNothing) {
  ::testing::internal::CaptureStderr();
  for (const auto name : {"rotated.jpg", "progressive.jpg", "interlaced.png", "grey10.pgm"}) {
    const std::string bytes = fixture(name);
    for (std::size_t size = 0; size < bytes.size(); ++size) {
      EXPECT_FALSE(decode_image(bytes.substr(0, size))) << name << " with " << size << " bytes";
    }
  }
  EXPECT_EQ(::testing::internal::GetCapturedStderr(), "");
}

TEST(DecodeImage, NamesTheDamage) {
  std::string jpeg = fixture("rgb.jpg");
  jpeg.erase(jpeg.size() - 22, 20);  // The end marker stays.
  EXPECT_THAT(error_of(jpeg), HasSubstr("Corrupt JPEG data"));
  std::string png = fixture("rgb.png");
  png[png.size() - 13] ^= 1;  // The checksum of the pixels.
  EXPECT_THAT(error_of(png), HasSubstr("CRC error"));
  EXPECT_THAT(error_of("P5 0 1 255 x"), HasSubstr("invalid header"));
  EXPECT_THAT(error_of("P5 1 1 100 x"), HasSubstr("exceeds the header's maximum"));
  EXPECT_THAT(error_of("GIF89a"), HasSubstr("mogrify -format png"));
}

TEST(DecodeImage, AcceptsAnUnknownJfifVersionAndSpareBytes) {
  std::string jpeg = fixture("rgb.jpg");
  jpeg[jpeg.find("JFIF") + 5] = 9;
  jpeg.insert(jpeg.size() - 2, 40, '\0');
  EXPECT_EQ(error_of(jpeg), "no error");
}

TEST(DecodeImage, RefusesDecompressionBombs) {
  for (const auto name : {"rgb.jpg", "rgb.png", "rgb.ppm"}) {
    EXPECT_TRUE(decode_image(fixture(name), 96)) << name;
    EXPECT_FALSE(decode_image(fixture(name), 95)) << name;
  }
  EXPECT_THAT(error_of("P6 2147483647 2147483647 255 "), HasSubstr("the limit is 134217728"));
  EXPECT_THAT(error_of(fixture("many_scans.jpg")), HasSubstr("too many scans"));
}

TEST(Fitted, CropsTheCentreWithoutBlur) {
  const std::vector<std::uint16_t> line = {0, 200, 10, 90, 30};
  EXPECT_THAT(fitted({{1, 1, 5}, line}, {1, 1, 3}).pixels, ElementsAre(200, 10, 90));
  EXPECT_THAT(fitted({{1, 5, 1}, line}, {1, 2, 1}).pixels, ElementsAre(200, 10));
}

TEST(Fitted, InterpolatesWhenItEnlarges) {
  EXPECT_THAT(fitted({{1, 1, 2}, {0, 100}}, {1, 2, 4}).pixels,
              ElementsAre(0, 25, 75, 100, 0, 25, 75, 100));
}

TEST(Fitted, AveragesWhenItShrinks) {
  Image stripes{{1, 90, 90}, {}};
  for (int i = 0; i < 90 * 90; ++i) stripes.pixels.push_back(i % 3 == 0 ? 240 : 0);
  for (const int value : fitted(stripes, {1, 6, 6}).pixels) EXPECT_NEAR(value, 80, 4);
}

TEST(Fitted, KeepsPlainColoursAtEachSize) {
  for (int height = 1; height < 12; ++height) {
    for (int width = 1; width < 12; ++width) {
      Image image{{3, height, width}, {}};
      for (const int value : {255, 0, 100}) {
        image.pixels.insert(image.pixels.end(), static_cast<std::size_t>(height * width),
                            static_cast<std::uint16_t>(value));
      }
      EXPECT_THAT(fitted(image, {3, 1, 2}).pixels, ElementsAre(255, 255, 0, 0, 100, 100));
      EXPECT_THAT(fitted(image, {1, 7, 4}).pixels, Each(88));
    }
  }
}

TEST(Fitted, RepeatsGreyInEachChannel) {
  EXPECT_THAT(fitted({{1, 1, 2}, {1, 2}}, {3, 1, 2}).pixels, ElementsAre(1, 2, 1, 2, 1, 2));
}

class ImageFolder : public ::testing::Test {
 protected:
  void SetUp() override { ASSERT_NE(mkdtemp(root_.data()), nullptr); }
  void TearDown() override { fs::remove_all(root_); }

  std::string at(std::string_view name) const { return cat(root_, "/", name); }
  void write(std::string_view name, std::string_view bytes = "") const {
    fs::create_directories(fs::path(at(name)).parent_path());
    std::ofstream(at(name), std::ios::binary) << bytes;
  }

 private:
  std::string root_ = ::testing::TempDir() + "images-XXXXXX";
};

TEST_F(ImageFolder, ListsVisibleFilesInByteOrder) {
  for (const auto name : {"d/é.png", "d/a/1.webp", "d/a.png/2.jpg", "d/B.JPeG", "d/png",
                          "d/a/x.txt", "d/.hidden.png", "d/.git/3.png", "d/__MACOSX/4.png"}) {
    write(name);
  }
  EXPECT_THAT(list_images(at("d")).value(),
              ElementsAre(at("d/B.JPeG"), at("d/a.png/2.jpg"), at("d/a/1.webp"), at("d/é.png")));
  EXPECT_EQ(list_images(at("missing")).error().code, Code::NotFound);
  EXPECT_EQ(list_images(at("d/png")).error().where, at("d/png"));
}

TEST_F(ImageFolder, FollowsLinksWithoutLooping) {
  write("d/a/1.png");
  fs::create_symlink("a", at("d/b"));
  fs::create_symlink("..", at("d/a/up"));
  fs::create_symlink("missing", at("d/broken.png"));
  EXPECT_THAT(list_images(at("d")).value(),
              ElementsAre(at("d/a/1.png"), at("d/b/1.png"), at("d/broken.png")));
}

TEST_F(ImageFolder, RefusesAMazeOfLinks) {
  for (int level = 0; level < 30; ++level) {
    write(cat(level + 1, "/1.png"));
    fs::create_directories(at(cat(level)));
    for (const auto link : {"/a", "/b"})
      fs::create_symlink(at(cat(level + 1)), at(cat(level, link)));
  }
  EXPECT_THAT(list_images(at("0")).error().what, HasSubstr("more than 16 paths"));
  fs::create_symlink("loop", at("30/loop"));
  EXPECT_EQ(list_images(at("30")).error().where, at("30/loop"));
}

TEST_F(ImageFolder, ReadsByContentAndNamesBadFiles) {
  write("png.jpg", fixture("rgb.png"));
  EXPECT_EQ(read_image(at("png.jpg")).value().shape, (Shape{3, 8, 12}));

  write("empty.png");
  write("huge.png", fixture("rgb.png"));
  fs::resize_file(at("huge.png"), 513 << 20);
  ASSERT_EQ(mkfifo(at("pipe.png").c_str(), 0600), 0);
  for (const auto name : {"empty.png", "huge.png", "pipe.png", "missing.png"}) {
    const auto image = read_image(at(name));
    ASSERT_FALSE(image) << name;
    EXPECT_EQ(image.error().where, at(name));
  }
}

TEST(ImageFuzz, HoldsOnItsCorpusAndMutations) {
  fuzzing::replay_and_mutate(PACELINE_CORPUS "/image_fuzz", 5000, fuzz_image);
}

}  // namespace paceline::trainers::image_test
