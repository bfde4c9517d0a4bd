#include <algorithm>
#include <csetjmp>
#include <cstdio>
#include <memory>
#include <optional>
#include <span>

#include <jpeglib.h>
#include <png.h>
// The codes in this header depend on the settings that jpeglib.h defines.
#include <jerror.h>

#include "paceline/base/text.h"
#include "paceline/trainers/images/exif.h"
#include "paceline/trainers/images/image.h"

namespace paceline::trainers {
namespace {

tl::unexpected<Error> damaged_image(std::string_view format, std::string_view why) {
  return fail(Code::Corruption, cat("cannot decode the ", format, " image: ", why),
              "replace or remove the file");
}

Status check_pixels(const Shape& shape, std::int64_t max_pixels) {
  if (shape.height <= max_pixels / shape.width) return {};
  return fail(Code::Corruption,
              cat("the image has ", shape.width, " x ", shape.height, " pixels, and the limit is ",
                  max_pixels, " pixels"),
              "scale it down, or remove the file");
}

std::int64_t row_bytes(const Shape& shape, bool is_16_bit) {
  return shape.width * shape.channels * (is_16_bit ? 2 : 1);
}

// The memory stays untouched until a decoder writes it, so a truncated file costs little.
std::unique_ptr<std::uint8_t[]> allocate_samples(const Shape& shape, bool is_16_bit) {
  const auto bytes = static_cast<std::size_t>(shape.height * row_bytes(shape, is_16_bit));
  return std::make_unique_for_overwrite<std::uint8_t[]>(bytes);
}

// `samples` is [height, width, channels]. A sample of 16 bits is big-endian.
Image from_interleaved(const std::uint8_t* samples, const Shape& shape, bool is_16_bit) {
  Image image{shape, std::vector<std::uint16_t>(static_cast<std::size_t>(shape.size())), is_16_bit};
  std::uint16_t* out = image.pixels.data();
  const std::int64_t size = shape.size();
  for (std::int64_t channel = 0; channel < shape.channels; ++channel) {
    for (std::int64_t i = channel; i < size; i += shape.channels) {
      *out++ = static_cast<std::uint16_t>(is_16_bit ? samples[2 * i] * 256 + samples[2 * i + 1]
                                                    : samples[i]);
    }
  }
  return image;
}

std::uint32_t white_of(const Image& image) { return image.is_16_bit ? UINT16_MAX : UINT8_MAX; }

// libjpeg and libpng need an error handler that does not return, so ours jumps back into run().
class ErrorTrap {
 public:
  // Returns false after raise(). The jump skips destructors, so `calls` must own nothing.
  template <typename Calls>
  bool run(const Calls& calls) {
    if (setjmp(target_) != 0) return false;
    calls();
    return true;
  }
  [[noreturn]] void raise(const char* message) {
    message_ = message;
    std::longjmp(target_, 1);
  }
  const std::string& message() const { return message_; }

 private:
  std::jmp_buf target_ = {};
  std::string message_;
};

// ---- JPEG ----

struct JpegContext {
  ErrorTrap trap;
  std::string_view exif;  // Points into the file's bytes.
};

JpegContext& context_of(void* client_data) { return *static_cast<JpegContext*>(client_data); }

[[noreturn]] void on_jpeg_error(j_common_ptr jpeg) {
  char message[JMSG_LENGTH_MAX];
  jpeg->err->format_message(jpeg, message);
  context_of(jpeg->client_data).trap.raise(message);
}

// libjpeg only warns of truncated or corrupt data, and then invents the missing pixels.
void on_jpeg_message(j_common_ptr jpeg, int level) {
  const bool is_warning = level < 0;
  // Some cameras write odd header fields, or spare bytes before a marker. No pixel is missing then.
  const int code = jpeg->err->msg_code;
  const bool is_harmless =
      code == JWRN_JFIF_MAJOR || code == JWRN_NOT_SEQUENTIAL || code == JWRN_EXTRANEOUS_DATA;
  if (is_warning && !is_harmless) on_jpeg_error(jpeg);
}

// Each scan of a progressive JPEG takes a pass over the image, but may take only a few bytes.
void limit_jpeg_scans(j_common_ptr jpeg) {
  constexpr int kMaxScans = 100;  // Encoders write about 10.
  if (reinterpret_cast<j_decompress_ptr>(jpeg)->input_scan_number > kMaxScans) {
    context_of(jpeg->client_data).trap.raise("it has too many scans");
  }
}

// Reads an APP1 segment. jpeg_save_markers() takes quadratic time in the number of segments.
boolean find_jpeg_exif(j_decompress_ptr jpeg) {
  constexpr std::string_view kExifMark("Exif\0\0", 6);
  JpegContext& context = context_of(jpeg->client_data);
  jpeg_source_mgr& source = *jpeg->src;  // Its buffer has the rest of the file.
  const JOCTET* const bytes = source.next_input_byte;
  // The length counts its own two bytes.
  const std::size_t length =
      source.bytes_in_buffer < 2 ? 2 : std::max(bytes[0] * 256U + bytes[1], 2U);
  if (length > source.bytes_in_buffer) context.trap.raise("the file is truncated");
  const std::string_view segment(reinterpret_cast<const char*>(bytes) + 2, length - 2);
  if (context.exif.empty() && segment.starts_with(kExifMark))
    context.exif = segment.substr(kExifMark.size());
  source.next_input_byte += length;
  source.bytes_in_buffer -= length;
  return TRUE;
}

// JPEG files store CMYK inverted, as Photoshop does: 255 means no ink.
Image rgb_of_cmyk(Image image) {
  const auto area = static_cast<std::size_t>(image.shape.height * image.shape.width);
  for (std::size_t i = 0; i < 3 * area; ++i) {
    const int key = image.pixels[3 * area + i % area];
    image.pixels[i] = static_cast<std::uint16_t>((image.pixels[i] * key + 127) / 255);
  }
  image.shape.channels = 3;
  image.pixels.resize(3 * area);
  return image;
}

Result<Image> decode_jpeg(std::string_view bytes, std::int64_t max_pixels) {
  JpegContext context;
  ErrorTrap& trap = context.trap;
  jpeg_error_mgr errors = {};
  jpeg_progress_mgr progress = {.progress_monitor = limit_jpeg_scans};
  jpeg_decompress_struct jpeg = {.err = jpeg_std_error(&errors), .client_data = &context};
  errors.error_exit = on_jpeg_error;
  errors.emit_message = on_jpeg_message;
  const std::unique_ptr<jpeg_decompress_struct, void (*)(j_decompress_ptr)> cleanup(
      &jpeg, jpeg_destroy_decompress);

  const bool has_header = trap.run([&] {
    jpeg_create_decompress(&jpeg);
    jpeg.progress = &progress;
    jpeg_mem_src(&jpeg, reinterpret_cast<const unsigned char*>(bytes.data()), bytes.size());
    jpeg_set_marker_processor(&jpeg, JPEG_APP0 + 1, find_jpeg_exif);
    jpeg_read_header(&jpeg, TRUE);
    jpeg_calc_output_dimensions(&jpeg);
  });
  if (!has_header) return damaged_image("JPEG", trap.message());
  if (jpeg.out_color_space == JCS_UNKNOWN) return damaged_image("JPEG", "unknown colour space");
  const Shape shape{jpeg.output_components, jpeg.output_height, jpeg.output_width};
  if (auto checked = check_pixels(shape, max_pixels); !checked) return fail(checked.error());

  const auto samples = allocate_samples(shape, false);
  const bool has_pixels = trap.run([&] {
    jpeg_start_decompress(&jpeg);
    while (jpeg.output_scanline < jpeg.output_height) {
      JSAMPROW row = samples.get() + jpeg.output_scanline * shape.width * shape.channels;
      jpeg_read_scanlines(&jpeg, &row, 1);
    }
    jpeg_finish_decompress(&jpeg);
  });
  if (!has_pixels) return damaged_image("JPEG", trap.message());
  Image image = from_interleaved(samples.get(), shape, false);
  if (shape.channels == 4) image = rgb_of_cmyk(std::move(image));
  return apply_exif_orientation(std::move(image), context.exif);
}

// ---- PNG ----

[[noreturn]] void on_png_error(png_structp png, const char* message) {
  static_cast<ErrorTrap*>(png_get_error_ptr(png))->raise(message);
}

// Damaged pixels fail a checksum, which is an error and no warning.
void ignore_png_warning(png_structp, const char*) {}

void read_png_bytes(png_structp png, png_bytep into, std::size_t size) {
  auto& rest = *static_cast<std::string_view*>(png_get_io_ptr(png));
  if (size > rest.size()) png_error(png, "the file is truncated");
  rest.remove_prefix(rest.copy(reinterpret_cast<char*>(into), size));
}

struct PngReader {
  png_structp png = nullptr;
  png_infop info = nullptr;
  ~PngReader() { png_destroy_read_struct(&png, &info, nullptr); }
};

// Removes the last channel, which is the opacity. A white drawing would vanish on white, so it gets
// a black background.
Image blend_with_background(Image image) {
  const std::uint32_t white = white_of(image);
  const auto area = static_cast<std::size_t>(image.shape.height * image.shape.width);
  const std::size_t colours = image.pixels.size() - area;
  const std::span<const std::uint16_t> alpha = std::span(image.pixels).last(area);
  bool is_white_drawing = std::ranges::max(alpha) > 0;
  for (std::size_t i = 0; is_white_drawing && i < colours; ++i)
    is_white_drawing = alpha[i % area] == 0 || image.pixels[i] == white;
  const std::uint32_t background = is_white_drawing ? 0 : white;
  for (std::size_t i = 0; i < colours; ++i) {
    const std::uint32_t opacity = alpha[i % area];
    const std::uint32_t sum = image.pixels[i] * opacity + background * (white - opacity);
    image.pixels[i] = static_cast<std::uint16_t>((sum + white / 2) / white);
  }
  --image.shape.channels;
  image.pixels.resize(colours);
  return image;
}

std::string_view png_exif(const PngReader& reader) {
  png_uint_32 size = 0;
  png_bytep bytes = nullptr;
  png_get_eXIf_1(reader.png, reader.info, &size, &bytes);
  return {reinterpret_cast<const char*>(bytes), size};
}

// libpng's simplified API would apply gamma, so this uses the full one.
Result<Image> decode_png(std::string_view bytes, std::int64_t max_pixels) {
  ErrorTrap trap;
  PngReader reader;
  auto& png = reader.png;
  auto& info = reader.info;
  int passes = 0;
  const bool has_header = trap.run([&] {
    png = png_create_read_struct(PNG_LIBPNG_VER_STRING, &trap, on_png_error, ignore_png_warning);
    info = png_create_info_struct(png);
    if (info == nullptr) trap.raise("libpng does not start");
    png_set_read_fn(png, &bytes, read_png_bytes);
    png_set_keep_unknown_chunks(png, PNG_HANDLE_CHUNK_NEVER, nullptr, -1);  // Skips all metadata.
    png_set_keep_unknown_chunks(png, PNG_HANDLE_CHUNK_AS_DEFAULT,
                                reinterpret_cast<png_const_bytep>("eXIf"), 1);
    png_read_info(png, info);
    png_set_expand(png);
    passes = png_set_interlace_handling(png);
    png_read_update_info(png, info);
  });
  if (!has_header) return damaged_image("PNG", trap.message());
  const Shape shape{png_get_channels(png, info), png_get_image_height(png, info),
                    png_get_image_width(png, info)};
  if (auto checked = check_pixels(shape, max_pixels); !checked) return fail(checked.error());

  const bool is_16_bit = png_get_bit_depth(png, info) == 16;
  const auto samples = allocate_samples(shape, is_16_bit);
  const bool has_pixels = trap.run([&] {
    for (int pass = 0; pass < passes; ++pass) {
      for (std::int64_t y = 0; y < shape.height; ++y) {
        png_read_row(png, samples.get() + y * row_bytes(shape, is_16_bit), nullptr);
      }
    }
    png_read_end(png, info);  // The EXIF data may follow the pixels.
  });
  if (!has_pixels) return damaged_image("PNG", trap.message());
  Image image = from_interleaved(samples.get(), shape, is_16_bit);
  if (shape.channels % 2 == 0) image = blend_with_background(std::move(image));
  return apply_exif_orientation(std::move(image), png_exif(reader));
}

// ---- PGM and PPM ----

// Removes a positive number from the front of `rest`, with the spaces and comments before it, and
// with one space after it.
std::optional<std::int64_t> take_pnm_number(std::string_view& rest) {
  constexpr std::string_view kSpaces = " \t\r\n";
  while (!rest.empty() && (rest[0] == '#' || kSpaces.find(rest[0]) != kSpaces.npos)) {
    rest.remove_prefix(rest[0] == '#' ? std::min(rest.find_first_of("\r\n"), rest.size()) : 1);
  }
  const std::size_t end = rest.find_first_of(kSpaces);
  if (end == rest.npos) return std::nullopt;
  const auto number = parse_uint(rest.substr(0, end));
  if (!number || *number == 0 || *number > INT32_MAX) return std::nullopt;
  rest.remove_prefix(end + 1);
  return static_cast<std::int64_t>(*number);
}

Result<Image> decode_pnm(std::string_view bytes, std::int64_t max_pixels) {
  const bool is_grey = bytes.starts_with("P5");
  const std::string_view format = is_grey ? "PGM" : "PPM";
  bytes.remove_prefix(2);
  const auto width = take_pnm_number(bytes);
  const auto height = take_pnm_number(bytes);
  const auto white = take_pnm_number(bytes);
  if (!width || !height || !white || *white > UINT16_MAX) {
    return damaged_image(format, "invalid header");
  }
  const Shape shape{is_grey ? 1 : 3, *height, *width};
  if (auto checked = check_pixels(shape, max_pixels); !checked) return fail(checked.error());
  const bool is_16_bit = *white > UINT8_MAX;
  if (std::ssize(bytes) < shape.height * row_bytes(shape, is_16_bit))
    return damaged_image(format, "the file is truncated");

  Image image =
      from_interleaved(reinterpret_cast<const std::uint8_t*>(bytes.data()), shape, is_16_bit);
  for (std::uint16_t& value : image.pixels) {
    if (value > *white) return damaged_image(format, "a pixel exceeds the header's maximum");
    value = static_cast<std::uint16_t>((value * white_of(image) + *white / 2) / *white);
  }
  return image;
}

}  // namespace

Result<Image> decode_image(std::string_view bytes, std::int64_t max_pixels) {
  if (bytes.starts_with("\xFF\xD8")) return decode_jpeg(bytes, max_pixels);
  if (bytes.starts_with("\x89PNG")) return decode_png(bytes, max_pixels);
  if (bytes.starts_with("P5") || bytes.starts_with("P6")) return decode_pnm(bytes, max_pixels);
  if (bytes.empty()) return fail(Code::Corruption, "the file is empty", "replace or remove it");
  return fail(Code::Corruption, "the file's content is not JPEG, PNG, or binary PGM or PPM",
              "replace it with a PNG, for example from ImageMagick's `mogrify -format png FILE`");
}

}  // namespace paceline::trainers
