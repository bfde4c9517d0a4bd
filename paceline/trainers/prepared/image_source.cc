#include "paceline/trainers/prepared/image_source.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <filesystem>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/images/image.h"

namespace paceline::trainers {
namespace {

// A 16-bit file does not say how many of its bits the camera has used. So an image may be on quite
// another scale than the training images, and the model's output would mean nothing.
Status check_brightness(const Image& image, const ImageInputs& inputs, const std::string& path) {
  constexpr std::int64_t kMaxRatio = 16;
  if (!image.is_16_bit) return {};
  const std::int64_t max = std::ranges::max(image.pixels);
  if (inputs.is_uint8 && max > 0 && max * kMaxRatio < UINT16_MAX) {
    return fail(Code::Corruption,
                cat("this 16-bit image has no value above ", max,
                    ", so it would be black among 8-bit images"),
                "convert it to 8 bits, or train on 16-bit images", path);
  }
  if (!inputs.is_uint8 && max > kMaxRatio * inputs.white_level) {
    return fail(Code::Corruption,
                cat("this 16-bit image has values up to ", max, ", but the training images end at ",
                    inputs.white_level),
                "scale its values down, or train on such images", path);
  }
  return {};
}

// Converts a pixel to the unit of the inputs.
float pixel_value(std::uint16_t pixel, bool is_16_bit, const ImageInputs& inputs) {
  if (inputs.is_uint8) return static_cast<float>(is_16_bit ? (pixel + 128) / 257 : pixel);
  return is_16_bit ? pixel : static_cast<float>(pixel * inputs.white_level) / UINT8_MAX;
}

class ImageFiles final : public ImageSource {
 public:
  explicit ImageFiles(std::vector<std::string> paths) : paths_(std::move(paths)) {}

  std::uint64_t size() const override { return paths_.size(); }
  std::string name(std::uint64_t image) const override { return paths_[image]; }
  bool has_files() const override { return true; }

  // The built-in models are made for small images, and their cost grows with the pixels.
  Result<ImageInputs> propose(std::int64_t side,
                              const std::function<void(double)>& on_progress) const override {
    constexpr std::size_t kSampled = 64;
    constexpr std::int64_t kMaxOwnSide = 64;
    constexpr std::int64_t kUsualSide = 32;
    std::optional<Shape> shape;
    bool is_uniform = true;
    bool has_16_bits = false;
    for (std::size_t i = 0; i < size(); i += std::max<std::size_t>(size() / kSampled, 1)) {
      const auto image = read_image(paths_[i]);
      if (!image) continue;
      has_16_bits = has_16_bits || image->is_16_bit;
      if (!shape) shape = image->shape;
      shape->channels = std::max(shape->channels, image->shape.channels);
      is_uniform =
          is_uniform && shape->height == image->shape.height && shape->width == image->shape.width;
    }
    if (!shape) return fail(read_image(paths_.front()).error());
    if (side == 0 && (!is_uniform || std::max(shape->height, shape->width) > kMaxOwnSide))
      side = kUsualSide;
    return ImageInputs{.shape = side == 0 ? *shape : Shape{shape->channels, side, side},
                       .is_uint8 = !has_16_bits,
                       .white_level = has_16_bits ? find_white_level(on_progress) : 0};
  }

  Status check(const ImageInputs& inputs) const override {
    const bool has_known_unit = inputs.is_uint8 || inputs.white_level > 0;
    if (has_known_unit && (inputs.shape.channels == 1 || inputs.shape.channels == 3)) return {};
    return fail(Code::Corruption, "the model was trained on an array that is not uint8 grey or RGB",
                "give a .npy array of the same kind", paths_.front());
  }

  Status read(std::uint64_t image, const ImageInputs& inputs,
              std::span<float> pixels) const override {
    const auto decoded = read_image(paths_[image]);
    if (!decoded) return fail(decoded.error());
    if (auto ok = check_brightness(*decoded, inputs, paths_[image]); !ok) return ok;
    const auto convert = [&](std::uint16_t x) {
      return pixel_value(x, decoded->is_16_bit, inputs);
    };
    std::ranges::transform(fitted(*decoded, inputs.shape).pixels, pixels.begin(), convert);
    return {};
  }

 private:
  // Returns the largest value of the smallest depth, from 8 bits on, that holds all 16-bit images.
  std::int64_t find_white_level(const std::function<void(double)>& on_progress) const {
    std::uint32_t level = UINT8_MAX;
    for (std::size_t i = 0; i < size() && level < UINT16_MAX; ++i) {
      on_progress(static_cast<double>(i) / static_cast<double>(size()));
      const auto image = read_image(paths_[i]);
      if (image && image->is_16_bit)
        level = std::max(level, std::bit_ceil(std::ranges::max(image->pixels) + 1U) - 1);
    }
    return level;
  }

  std::vector<std::string> paths_;
};

bool has_channels_last(const NpyArray& array) {
  const std::vector<std::uint64_t>& sides = array.shape();
  return sides.size() == 4 && sides[3] < sides[1];
}

class ImageArray final : public ImageSource {
 public:
  ImageArray(NpyArray array, const Shape& shape) : array_(std::move(array)), shape_(shape) {}

  std::uint64_t size() const override { return array_.rows(); }
  std::string name(std::uint64_t image) const override {
    return cat(array_.name(), "[", image, "]");
  }
  bool has_files() const override { return false; }

  Result<ImageInputs> propose(std::int64_t side,
                              const std::function<void(double)>&) const override {
    return ImageInputs{side == 0 ? shape_ : Shape{shape_.channels, side, side}, is_uint8()};
  }

  Status check(const ImageInputs& inputs) const override {
    const auto is_grey_or_rgb = [](const Shape& s) { return s.channels == 1 || s.channels == 3; };
    const bool can_resize = is_uint8() && is_grey_or_rgb(shape_) && is_grey_or_rgb(inputs.shape);
    if (inputs.is_uint8 == is_uint8() && (inputs.shape == shape_ || can_resize)) return {};
    const auto kind = [](bool is_uint8) { return is_uint8 ? "uint8" : "float"; };
    return fail(Code::Corruption,
                cat("expected ", kind(inputs.is_uint8), " images of ", to_string(inputs.shape),
                    ", got ", kind(is_uint8()), " images of ", to_string(shape_)),
                "convert the array. Paceline resizes only uint8 images", array_.name());
  }

  Status read(std::uint64_t image, const ImageInputs& inputs,
              std::span<float> pixels) const override {
    if (inputs.shape == shape_) return read_unchanged(image, pixels);
    std::vector<float> own(array_.columns());
    if (auto ok = read_unchanged(image, own); !ok) return ok;
    Image whole{shape_};
    for (const float pixel : own) whole.pixels.push_back(static_cast<std::uint16_t>(pixel));
    std::ranges::copy(fitted(whole, inputs.shape).pixels, pixels.begin());
    return {};
  }

 private:
  bool is_uint8() const { return array_.dtype() == kNpyUint8; }

  Status read_unchanged(std::uint64_t image, std::span<float> pixels) const {
    constexpr double kMaxPixel = 1e30;
    const auto channels = static_cast<std::size_t>(shape_.channels);
    const std::size_t area = pixels.size() / channels;
    const bool is_interleaved = has_channels_last(array_);
    for (std::size_t channel = 0; channel < channels; ++channel) {
      for (std::size_t i = 0; i < area; ++i) {
        const std::size_t at = channel * area + i;
        const double pixel = array_.value(image, is_interleaved ? i * channels + channel : at);
        if (!(std::abs(pixel) <= kMaxPixel))
          return fail(Code::Corruption, cat("a pixel is ", pixel), "fix the image", name(image));
        pixels[at] = static_cast<float>(pixel);
      }
    }
    return {};
  }

  NpyArray array_;
  Shape shape_;
};

Result<std::unique_ptr<ImageSource>> open_image_array(const std::string& path) {
  auto array = NpyArray::open(path);
  if (!array) return fail(array.error());
  if (const auto shape = image_shape(*array); shape && array->rows() > 0)
    return std::make_unique<ImageArray>(std::move(*array), *shape);
  return fail(Code::Corruption, cat("expected images, got the shape ", shape_text(array->shape())),
              "save an array (N, H, W), (N, C, H, W) or (N, H, W, C)", path);
}

}  // namespace

std::optional<Shape> image_shape(const NpyArray& array) {
  const std::vector<std::int64_t> sides(array.shape().begin(), array.shape().end());
  if (sides.size() == 3) return Shape{1, sides[1], sides[2]};
  if (sides.size() != 4) return std::nullopt;
  return has_channels_last(array) ? Shape{sides[3], sides[1], sides[2]}
                                  : Shape{sides[1], sides[2], sides[3]};
}

Result<std::unique_ptr<ImageSource>> open_images(const std::string& path) {
  if (path.ends_with(".npy")) return open_image_array(path);
  std::error_code error;
  if (!std::filesystem::is_directory(path, error)) {
    if (has_image_extension(path)) return std::make_unique<ImageFiles>(std::vector{path});
    return fail(Code::NotFound, "expected images",
                "give a folder of images, an image file, or a .npy array", path);
  }
  auto listing = list_images(path);
  if (!listing) return fail(listing.error());
  if (!listing->empty()) return std::make_unique<ImageFiles>(std::move(*listing));
  return fail(Code::NotFound, "this folder has no images",
              "give a folder with JPEG or PNG files, or the path of a table", path);
}

}  // namespace paceline::trainers
