#pragma once

#include <string_view>

#include "paceline/trainers/images/image.h"

namespace paceline::trainers {

// Rotates and mirrors the image as its EXIF data says. `exif` begins with the TIFF header. Like a
// viewer, this ignores EXIF data that is empty or damaged.
Image apply_exif_orientation(Image image, std::string_view exif);

}  // namespace paceline::trainers
