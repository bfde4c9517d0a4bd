#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>

#include "paceline/base/result.h"
#include "paceline/trainers/tabular/npy.h"
#include "paceline/trainers/tabular/schema.h"

namespace paceline::trainers {

// The images of a folder, of one file or of an array.
class ImageSource {
 public:
  virtual ~ImageSource() = default;

  virtual std::uint64_t size() const = 0;  // At least 1.
  // Returns the image's path, or a place such as "images.npy[11]".
  virtual std::string name(std::uint64_t image) const = 0;
  virtual bool has_files() const = 0;
  // Returns inputs that suit these images, without a mean and a scale. `side` is the wanted height
  // and width, or 0 for the images' own size. If this must read all images, `on_progress` gets the
  // share that it has read.
  virtual Result<ImageInputs> propose(std::int64_t side,
                                      const std::function<void(double)>& on_progress) const = 0;
  // Checks that read() can serve these inputs.
  virtual Status check(const ImageInputs& inputs) const = 0;
  // Writes the pixels [channels, height, width], not yet standardized. An error concerns only this
  // image.
  virtual Status read(std::uint64_t image, const ImageInputs& inputs,
                      std::span<float> pixels) const = 0;
};

Result<std::unique_ptr<ImageSource>> open_images(const std::string& path);

// Returns the shape of one image of an array (N, H, W), (N, C, H, W) or (N, H, W, C).
std::optional<Shape> image_shape(const NpyArray& array);

}  // namespace paceline::trainers
