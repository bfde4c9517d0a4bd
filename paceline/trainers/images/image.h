#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/catalog.h"

// These functions find, decode and resize image files. Any thread may call them.
namespace paceline::trainers {

struct Image {
  Shape shape;                        // 1 channel (grey) or 3 (RGB).
  std::vector<std::uint16_t> pixels;  // [channels, height, width]
  bool is_16_bit = false;             // White is 65535 instead of 255.
};

// A small file can claim a huge image, so the decoders check its size before they allocate.
inline constexpr std::int64_t kMaxImagePixels = std::int64_t{1} << 27;

// Decodes JPEG, PNG, and binary PGM and PPM, which it tells apart by their first bytes. It returns
// Corruption for other formats, for damaged or truncated data, and for too many pixels.
//
// Like a viewer, it applies the EXIF orientation, and puts a transparent image on white. An image
// that would vanish on white gets a black background. It ignores gamma and colour profiles.
// Palettes and CMYK become RGB. Depths up to 8 bits are scaled to 8 bits, and the others to 16.
Result<Image> decode_image(std::string_view bytes, std::int64_t max_pixels = kMaxImagePixels);
// Decodes a file of at most 512 MiB. The error's `where` is the path.
Result<Image> read_image(const std::string& path);

// Converts between grey and RGB, scales the image so that it covers `shape`, and crops the centre.
// The filter is bilinear with antialiasing. It uses integers, so all machines get the same pixels.
// `shape` must have 1 or 3 channels, and at least one pixel.
Image fitted(const Image& image, const Shape& shape);

// Lists the files with the extension of an image in the folder and below, sorted bytewise. Each
// path begins with `folder`. It skips hidden files and folders (".x", "__MACOSX").
//
// It follows symbolic links, unless a link leads back to a folder that it is listing. It returns
// Corruption if links lead to one folder on more than 16 paths.
Result<std::vector<std::string>> list_images(const std::string& folder);

// Ignores the case. Formats that we cannot decode, such as GIF, count as images too. So
// read_image() reports such a file, and no sample is skipped in silence.
bool has_image_extension(std::string_view path);

}  // namespace paceline::trainers
