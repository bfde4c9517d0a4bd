#include "paceline/trainers/images/image.h"

#include <cstdlib>
#include <filesystem>
#include <fstream>

#include <gmock/gmock.h>
#include <sys/stat.h>

#include "paceline/base/text.h"
#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fuzz/trainers/images/image_fuzz_target.h"

namespace paceline::train::image_test {

namespace fs = std::filesystem;
using ::testing::Each;
using ::testing::ElementsAre;
using ::testing::HasSubstr;

// These files of the corpus all show the same 12 x 8 pixels, in colour or only their red channel.
// The PNG files with 16 bits or transparency also have a gamma, which must have no effect.
constexpr std::string_view kColourFiles[] = {"rgb.jpg",     "progressive.jpg", "cmyk.jpg",
                                             "rotated.jpg", "rgb.png",         "rgba16.png",
                                             "palette.png", "interlaced.png",  "rgb.ppm"};
constexpr std::string_view kGreyFiles[] = {"grey.jpg", "grey16.png", "grey_alpha.png",
                                           "grey10.pgm"};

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

void expect_pattern(std::string_view name, int channels) {
  SCOPED_TRACE(name);
  const auto image = decode_image(fixture(name));
  ASSERT_TRUE(image) << to_string(image.error());
  ASSERT_EQ(image->shape, (Shape{channels, 8, 12}));
  const int tolerance = name.ends_with(".jpg") ? 3 : 0;
  for (int i = 0; i < image->shape.size(); ++i) {
    ASSERT_NEAR(image->pixels.data()[i], pattern(i / 96, i / 12 % 8, i % 12), tolerance) << i;
  }
}

TEST(DecodeImage, GivesTheSamePixelsForEachEncoding) {
  for (const auto name : kColourFiles) expect_pattern(name, 3);
  for (const auto name : kGreyFiles) expect_pattern(name, 1);
}

TEST(DecodeImage, RefusesEachTruncationAndPrintsNothing) {
  ::testing::internal::CaptureStderr();
  for (const auto name : {"rgb.jpg", "progressive.jpg", "interlaced.png", "grey10.pgm"}) {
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

TEST(DecodeImage, AcceptsAnUnknownJfifVersion) {
  std::string jpeg = fixture("rgb.jpg");
  jpeg[jpeg.find("JFIF") + 5] = 9;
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
  const std::vector<std::uint8_t> line = {0, 200, 10, 90, 30};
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
                            static_cast<std::uint8_t>(value));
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
  const ImageListing listing = list_images(at("d")).value();
  EXPECT_THAT(listing.paths,
              ElementsAre(at("d/B.JPeG"), at("d/a.png/2.jpg"), at("d/a/1.webp"), at("d/é.png")));
  EXPECT_THAT(listing.other_files, ElementsAre(at("d/a/x.txt"), at("d/png")));
  EXPECT_EQ(list_images(at("missing")).error().code, Code::NotFound);
  EXPECT_EQ(list_images(at("d/png")).error().where, at("d/png"));
}

TEST_F(ImageFolder, FollowsLinksWithoutLooping) {
  write("d/a/1.png");
  fs::create_symlink("a", at("d/b"));
  fs::create_symlink("..", at("d/a/up"));
  fs::create_symlink("missing", at("d/broken.png"));
  EXPECT_THAT(list_images(at("d")).value().paths,
              ElementsAre(at("d/a/1.png"), at("d/b/1.png"), at("d/broken.png")));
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

}  // namespace paceline::train::image_test
