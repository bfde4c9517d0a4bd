#include <algorithm>
#include <filesystem>
#include <fstream>
#include <system_error>

#include "paceline/base/text.h"
#include "paceline/trainers/images/image.h"

namespace paceline::train {
namespace {

namespace fs = std::filesystem;

constexpr std::uintmax_t kMaxImageFileBytes = std::uintmax_t{512} << 20;

constexpr std::string_view kImageExtensions[] = {
    // decode_image() knows these formats.
    ".jpg", ".jpeg", ".jpe", ".jfif", ".png", ".pgm", ".ppm", ".pnm",
    // The user must convert these.
    ".avif", ".bmp", ".gif", ".heic", ".heif", ".jp2", ".jxl", ".pbm", ".tif", ".tiff", ".webp"};

tl::unexpected<Error> cannot_read(std::string_view thing, const std::string& path,
                                  std::error_code error) {
  const bool is_missing = error == std::errc::no_such_file_or_directory;
  return fail(is_missing ? Code::NotFound : Code::Refused,
              cat("cannot read the ", thing, ": ", error.message()),
              "check the path and its permissions", path);
}

// `ancestors` has the canonical paths of the folders whose listing has led to this one.
Status list_into(ImageListing& listing, const fs::path& folder, std::vector<fs::path> ancestors) {
  std::error_code error;
  const fs::path canonical = fs::canonical(folder, error);
  if (error) return cannot_read("folder", folder, error);
  if (std::ranges::find(ancestors, canonical) != ancestors.end()) return {};
  ancestors.push_back(canonical);

  for (fs::directory_iterator entry(folder, error), end; !error && entry != end;
       entry.increment(error)) {
    const std::string name = entry->path().filename();
    if (name.starts_with('.') || name == "__MACOSX") continue;
    std::error_code ignored;  // A broken link counts as a file, which read_image() reports.
    if (entry->is_directory(ignored)) {
      if (auto listed = list_into(listing, entry->path(), ancestors); !listed) return listed;
    } else {
      (has_image_extension(name) ? listing.paths : listing.other_files).push_back(entry->path());
    }
  }
  if (error) return cannot_read("folder", folder, error);
  return {};
}

}  // namespace

Result<Image> read_image(const std::string& path) {
  std::error_code error;
  const std::uintmax_t size = fs::file_size(path, error);  // Fails for a pipe, which would block.
  if (error) return cannot_read("file", path, error);
  if (size > kMaxImageFileBytes) {
    return fail(Code::Corruption, cat("the file is larger than ", kMaxImageFileBytes >> 20, " MiB"),
                "scale the image down, or remove the file", path);
  }
  std::string bytes(size, '\0');
  std::ifstream file(path, std::ios::binary);
  if (!file.read(bytes.data(), std::ssize(bytes))) {
    return fail(Code::Refused, "cannot read the file", "check its permissions", path);
  }
  auto image = decode_image(bytes);
  if (!image) return fail_at(image.error(), path);
  return image;
}

Result<ImageListing> list_images(const std::string& folder) {
  ImageListing listing;
  if (auto listed = list_into(listing, folder, {}); !listed) return fail(listed.error());
  std::ranges::sort(listing.paths);
  std::ranges::sort(listing.other_files);
  return listing;
}

bool has_image_extension(std::string_view path) {
  std::string extension = fs::path(path).extension();
  for (char& c : extension) {
    if (c >= 'A' && c <= 'Z') c = static_cast<char>(c - 'A' + 'a');
  }
  return std::ranges::find(kImageExtensions, extension) != std::end(kImageExtensions);
}

}  // namespace paceline::train
