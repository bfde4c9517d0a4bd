#include <algorithm>
#include <cstdlib>

#include "paceline/base/check.h"
#include "paceline/trainers/images/image.h"

namespace paceline::trainers {
namespace {

// `source` pixels of the image become `target` pixels of the result.
struct Scale {
  std::int64_t source = 1;
  std::int64_t target = 1;
};

// One pixel of the result is the weighted mean of the source pixels from `first` on.
struct Filter {
  std::int64_t first = 0;
  std::vector<std::int64_t> weights;
  std::int64_t total = 0;
};

// Returns a triangle filter for each target pixel along one axis. Downscaling widens the triangle,
// so that each source pixel counts.
std::vector<Filter> filters_of(std::int64_t source_size, std::int64_t target_size, Scale scale) {
  // Positions are in a unit in which the centres of all pixels are integers.
  const std::int64_t source_pixel = 2 * scale.target;
  const std::int64_t target_pixel = 2 * scale.source;
  const std::int64_t radius = std::max(source_pixel, target_pixel);
  // The margin is a whole number of source pixels, so a crop without scaling does not blur.
  const std::int64_t excess = source_size * source_pixel - target_size * target_pixel;
  const std::int64_t margin = excess / 2 / source_pixel * source_pixel;

  std::vector<Filter> filters;
  for (std::int64_t i = 0; i < target_size; ++i) {
    const std::int64_t centre = margin + i * target_pixel + target_pixel / 2;
    Filter& filter = filters.emplace_back();
    filter.first = std::max<std::int64_t>(0, (centre - radius + source_pixel / 2) / source_pixel);
    for (std::int64_t j = filter.first; j < source_size; ++j) {
      const std::int64_t weight = radius - std::abs(j * source_pixel + source_pixel / 2 - centre);
      if (weight <= 0) break;
      filter.weights.push_back(weight);
      filter.total += weight;
    }
  }
  return filters;
}

// `first` points to the filter's first pixel, and `stride` is the distance to the next one.
std::uint16_t filtered(const Filter& filter, const std::uint16_t* first, std::int64_t stride) {
  std::int64_t sum = filter.total / 2;
  std::int64_t at = 0;
  for (const std::int64_t weight : filter.weights) {
    sum += weight * first[at];
    at += stride;
  }
  return static_cast<std::uint16_t>(sum / filter.total);
}

Image resized(const Image& image, std::int64_t height, std::int64_t width) {
  const Shape& from = image.shape;
  if (from.height == height && from.width == width) return image;
  const bool is_wider = from.width * height > width * from.height;
  const Scale scale = is_wider ? Scale{from.height, height} : Scale{from.width, width};
  const std::vector<Filter> rows = filters_of(from.height, height, scale);
  const std::vector<Filter> columns = filters_of(from.width, width, scale);
  const std::int64_t top = rows.front().first;
  const std::int64_t bottom = rows.back().first + std::ssize(rows.back().weights);

  Image result{{from.channels, height, width}, {}, image.is_16_bit};
  result.pixels.reserve(static_cast<std::size_t>(result.shape.size()));
  std::vector<std::uint16_t> narrowed;  // [bottom - top, width]
  for (std::int64_t channel = 0; channel < from.channels; ++channel) {
    narrowed.clear();
    for (std::int64_t y = top; y < bottom; ++y) {
      const std::uint16_t* line = image.pixels.data() + (channel * from.height + y) * from.width;
      for (const Filter& column : columns) {
        narrowed.push_back(filtered(column, line + column.first, 1));
      }
    }
    for (const Filter& row : rows) {
      const std::uint16_t* line = narrowed.data() + (row.first - top) * width;
      for (std::int64_t x = 0; x < width; ++x) {
        result.pixels.push_back(filtered(row, line + x, width));
      }
    }
  }
  return result;
}

// The weights are the luma of ITU-R BT.601, times 65536.
Image grey_of_rgb(const Image& image) {
  const std::vector<std::uint16_t>& rgb = image.pixels;
  const std::size_t area = rgb.size() / 3;
  Image grey{{1, image.shape.height, image.shape.width},
             std::vector<std::uint16_t>(area),
             image.is_16_bit};
  for (std::size_t i = 0; i < area; ++i) {
    const std::uint32_t luma = 19595U * rgb[i] + 38470U * rgb[area + i] + 7471U * rgb[2 * area + i];
    grey.pixels[i] = static_cast<std::uint16_t>((luma + 32768) / 65536);
  }
  return grey;
}

Image rgb_of_grey(const Image& grey) {
  Image image{{3, grey.shape.height, grey.shape.width}, {}, grey.is_16_bit};
  for (int channel = 0; channel < 3; ++channel) {
    image.pixels.insert(image.pixels.end(), grey.pixels.begin(), grey.pixels.end());
  }
  return image;
}

bool is_image_shape(const Shape& shape) {
  return (shape.channels == 1 || shape.channels == 3) && shape.height > 0 && shape.width > 0;
}

}  // namespace

Image fitted(const Image& image, const Shape& shape) {
  PACELINE_CHECK(is_image_shape(image.shape) && is_image_shape(shape), "grey or RGB, not empty");
  PACELINE_CHECK(std::ssize(image.pixels) == image.shape.size(), "the pixels match the shape");
  if (image.shape.channels > shape.channels) {
    return resized(grey_of_rgb(image), shape.height, shape.width);
  }
  if (image.shape.channels < shape.channels) {
    return rgb_of_grey(resized(image, shape.height, shape.width));
  }
  return resized(image, shape.height, shape.width);
}

}  // namespace paceline::trainers
