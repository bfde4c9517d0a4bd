#include "paceline/trainers/images/exif.h"

#include <cstdint>
#include <utility>

namespace paceline::trainers {
namespace {

// Returns the value of the tag Orientation in the first directory, or 0 (TIFF 6.0, section 2).
std::uint64_t orientation_of(std::string_view exif) {
  constexpr std::uint64_t kOrientationTag = 0x0112;
  constexpr std::uint64_t kLongType = 4;
  constexpr std::uint64_t kEntryBytes = 12;  // Tag (2), type (2), count (4) and value (4).
  const bool is_big_endian = exif.starts_with("MM");
  if (!is_big_endian && !exif.starts_with("II")) return 0;
  const auto number = [&](std::uint64_t at, std::uint64_t bytes) {
    std::uint64_t value = 0;
    if (at + bytes > exif.size()) return value;
    for (std::uint64_t i = 0; i < bytes; ++i)
      value =
          value << 8U | static_cast<std::uint8_t>(exif[at + (is_big_endian ? i : bytes - 1 - i)]);
    return value;
  };
  const std::uint64_t directory = number(4, 4);
  const std::uint64_t entries = number(directory, 2);
  for (std::uint64_t i = 0; i < entries; ++i) {
    const std::uint64_t entry = directory + 2 + i * kEntryBytes;
    if (number(entry, 2) == kOrientationTag)
      return number(entry + 8, number(entry + 2, 2) == kLongType ? 4 : 2);
  }
  return 0;
}

}  // namespace

Image apply_exif_orientation(Image image, std::string_view exif) {
  const std::uint64_t orientation = orientation_of(exif);
  if (orientation < 2 || orientation > 8) return image;
  // A viewer mirrors the stored image first, and then transposes it.
  const bool mirrors_x = orientation == 2 || orientation == 3 || orientation >= 7;
  const bool mirrors_y =
      orientation == 3 || orientation == 4 || orientation == 6 || orientation == 7;
  const bool transposes = orientation >= 5;

  const auto [channels, height, width] = image.shape;
  const std::vector<std::uint16_t> stored = image.pixels;
  const std::uint16_t* in = stored.data();
  for (std::int64_t channel = 0; channel < channels; ++channel) {
    std::uint16_t* const plane = image.pixels.data() + channel * height * width;
    for (std::int64_t row = 0; row < height; ++row) {
      const std::int64_t y = mirrors_y ? height - 1 - row : row;
      for (std::int64_t column = 0; column < width; ++column) {
        const std::int64_t x = mirrors_x ? width - 1 - column : column;
        plane[transposes ? x * height + y : y * width + x] = *in++;
      }
    }
  }
  if (transposes) std::swap(image.shape.height, image.shape.width);
  return image;
}

}  // namespace paceline::trainers
