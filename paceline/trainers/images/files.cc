#include <algorithm>
#include <filesystem>
#include <map>
#include <system_error>

#include "paceline/base/text.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/trainers/images/image.h"

namespace paceline::trainers {
namespace {

namespace fs = std::filesystem;

constexpr std::uintmax_t kMaxImageFileBytes = std::uintmax_t{512} << 20;

constexpr std::string_view kImageExtensions[] = {
    // decode_image() knows these formats.
    ".jpg", ".jpeg", ".jpe", ".jfif", ".png", ".pgm", ".ppm", ".pnm",
    // The user must convert these.
    ".avif", ".bmp", ".gif", ".heic", ".heif", ".jp2", ".jxl", ".pbm", ".tif", ".tiff", ".webp"};

tl::unexpected<Error> cannot_list(const std::string& folder, std::error_code error) {
  const bool is_missing = error == std::errc::no_such_file_or_directory;
  return fail(is_missing ? Code::NotFound : Code::Refused,
              cat("cannot read the folder: ", error.message()),
              "check the path and its permissions", folder);
}

tl::unexpected<Error> link_maze(const std::string& path, std::string what) {
  return fail(Code::Corruption, std::move(what), "remove the links, or copy the images", path);
}

struct ImageListing {
  std::vector<std::string> paths;
  std::map<fs::path, int> visits;  // Number of listings of each folder, by its canonical path.
};

// `ancestors` has the canonical paths of the folders whose listing has led to this one.
Status list_into(ImageListing& listing, const fs::path& folder, std::vector<fs::path> ancestors) {
  // If each of 30 folders has two links to the next one, a billion paths lead to the last one.
  constexpr int kMaxVisits = 16;
  std::error_code error;
  const fs::path canonical = fs::canonical(folder, error);
  if (error) return cannot_list(folder, error);
  if (std::ranges::find(ancestors, canonical) != ancestors.end()) return {};
  if (++listing.visits[canonical] > kMaxVisits)
    return link_maze(canonical,
                     cat("links lead to this folder on more than ", kMaxVisits, " paths"));
  ancestors.push_back(canonical);

  for (fs::directory_iterator entry(folder, error), end; !error && entry != end;
       entry.increment(error)) {
    const std::string name = entry->path().filename();
    if (name.starts_with('.') || name == "__MACOSX") continue;
    std::error_code unresolved;
    if (entry->is_directory(unresolved)) {
      if (auto listed = list_into(listing, entry->path(), ancestors); !listed) return listed;
    } else if (has_image_extension(name)) {
      listing.paths.push_back(entry->path());  // read_image() reports a broken link.
    } else if (unresolved == std::errc::too_many_symbolic_link_levels) {
      return link_maze(entry->path(), "this path has a loop of links, or too many links");
    }
  }
  if (error) return cannot_list(folder, error);
  return {};
}

}  // namespace

Result<Image> read_image(const std::string& path) {
  const auto bytes = os::read_at_most(path, kMaxImageFileBytes);
  if (!bytes) return fail(bytes.error());
  auto image = decode_image(*bytes);
  if (!image) return fail_at(image.error(), path);
  return image;
}

Result<std::vector<std::string>> list_images(const std::string& folder) {
  ImageListing listing;
  if (auto listed = list_into(listing, folder, {}); !listed) return fail(listed.error());
  std::ranges::sort(listing.paths);
  return std::move(listing.paths);
}

bool has_image_extension(std::string_view path) {
  std::string extension = fs::path(path).extension();
  for (char& c : extension) {
    if (c >= 'A' && c <= 'Z') c = static_cast<char>(c - 'A' + 'a');
  }
  return std::ranges::find(kImageExtensions, extension) != std::end(kImageExtensions);
}

}  // namespace paceline::trainers
