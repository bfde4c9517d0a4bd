#include "paceline/trainers/prepared/image_source.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/images/image.h"

namespace paceline::train {
namespace {

class ImageFiles final : public ImageSource {
 public:
  explicit ImageFiles(std::vector<std::string> paths) : paths_(std::move(paths)) {}

  std::uint64_t size() const override { return paths_.size(); }
  std::string name(std::uint64_t image) const override { return paths_[image]; }
  bool has_files() const override { return true; }

  // The built-in models are made for small images, and their cost grows with the pixels.
  Result<ImageInputs> propose(std::int64_t side) const override {
    constexpr std::size_t kSampled = 64;
    constexpr std::int64_t kMaxOwnSide = 64;
    constexpr std::int64_t kUsualSide = 32;
    std::optional<Shape> shape;
    bool is_uniform = true;
    for (std::size_t i = 0; i < size(); i += std::max<std::size_t>(size() / kSampled, 1)) {
      const auto image = read_image(paths_[i]);
      if (!image) continue;
      if (!shape) shape = image->shape;
      shape->channels = std::max(shape->channels, image->shape.channels);
      is_uniform =
          is_uniform && shape->height == image->shape.height && shape->width == image->shape.width;
    }
    if (!shape) return fail(read_image(paths_.front()).error());
    if (side == 0 && (!is_uniform || std::max(shape->height, shape->width) > kMaxOwnSide))
      side = kUsualSide;
    return ImageInputs{side == 0 ? *shape : Shape{shape->channels, side, side}};
  }

  Status check(const ImageInputs& inputs) const override {
    if (inputs.is_uint8 && (inputs.shape.channels == 1 || inputs.shape.channels == 3)) return {};
    return fail(Code::Corruption, "the model was trained on an array that is not uint8 grey or RGB",
                "give a .npy array of the same kind", paths_.front());
  }

  Status read(std::uint64_t image, const Shape& shape, std::span<float> pixels) const override {
    return read_image(paths_[image]).map([&](const Image& decoded) {
      std::ranges::copy(fitted(decoded, shape).pixels, pixels.begin());
    });
  }

 private:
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

  Result<ImageInputs> propose(std::int64_t side) const override {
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

  Status read(std::uint64_t image, const Shape& shape, std::span<float> pixels) const override {
    if (shape == shape_) return read_unchanged(image, pixels);
    std::vector<float> own(array_.columns());
    if (auto ok = read_unchanged(image, own); !ok) return ok;
    Image whole{shape_};
    for (const float pixel : own) whole.pixels.push_back(static_cast<std::uint8_t>(pixel));
    std::ranges::copy(fitted(whole, shape).pixels, pixels.begin());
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
  if (!listing->paths.empty()) return std::make_unique<ImageFiles>(std::move(listing->paths));
  return fail(Code::NotFound, "this folder has no images",
              "give a folder with JPEG or PNG files, or the path of a table", path);
}

}  // namespace paceline::train
