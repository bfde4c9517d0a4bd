#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/catalog.h"

// These functions find, decode and resize image files. Any thread may call them.
namespace paceline::train {

struct Image {
  Shape shape;                       // 1 channel (grey) or 3 (RGB).
  std::vector<std::uint8_t> pixels;  // [channels, height, width]
};

// A small file can claim a huge image, so the decoders check its size before they allocate.
inline constexpr std::int64_t kMaxImagePixels = std::int64_t{1} << 27;

// Decodes JPEG, PNG, and binary PGM and PPM, which it tells apart by their first bytes. It returns
// Corruption for other formats, for damaged or truncated data, and for too many pixels.
//
// Like torchvision's ImageFolder, it ignores the EXIF orientation, gamma, colour profiles and
// transparency. Palettes and CMYK become RGB, and all bit depths are scaled to 8 bits.
Result<Image> decode_image(std::string_view bytes, std::int64_t max_pixels = kMaxImagePixels);
// Decodes a file of at most 512 MiB. The error's `where` is the path.
Result<Image> read_image(const std::string& path);

// Converts between grey and RGB, scales the image so that it covers `shape`, and crops the centre.
// The filter is bilinear with antialiasing. It uses integers, so all machines get the same pixels.
// `shape` must have 1 or 3 channels, and at least one pixel.
Image fitted(const Image& image, const Shape& shape);

// Each path begins with the listed folder. Both lists are sorted bytewise.
struct ImageListing {
  std::vector<std::string> paths;  // Files with the extension of an image.
  std::vector<std::string> other_files;
};

// Lists the files in the folder and below, except hidden files and folders (".x", "__MACOSX").
// It follows symbolic links, unless a link leads back to a folder that it is listing.
Result<ImageListing> list_images(const std::string& folder);

// Ignores the case. Formats that we cannot decode, such as GIF, count as images too. So
// read_image() reports such a file, and no sample is skipped in silence.
bool has_image_extension(std::string_view path);

}  // namespace paceline::train
