#include "paceline/trainers/tabular/row_reader.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include <zlib.h>

#include "paceline/base/text.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/trainers/tabular/npy.h"

namespace paceline::trainers {
namespace {

// zlib passes a file through if it is not compressed.
Result<ByteStream> open_bytes(const std::string& path) {
  constexpr const char* kFix = "give the path of a CSV or .npy file";
  std::error_code error;
  if (std::filesystem::is_directory(path, error))
    return fail(Code::NotFound, "this is a folder", kFix, path);
  if (!std::filesystem::exists(path, error) && !error)
    return fail(Code::NotFound, "there is no such file", kFix, path);
  if (auto ok = os::check_no_special_file(path); !ok) return fail(ok.error());
  const std::shared_ptr<gzFile_s> file(gzopen(path.c_str(), "rbe"), gzclose);
  if (!file) return fail(Code::Refused, "the file cannot be read", "check its permissions", path);
  const auto read = [file, path](std::span<char> buffer) -> Result<std::size_t> {
    const int count = gzread(file.get(), buffer.data(), static_cast<unsigned>(buffer.size()));
    int status = Z_OK;
    gzerror(file.get(), &status);
    if (status == Z_OK && count >= 0) return static_cast<std::size_t>(count);
    if (status == Z_ERRNO)
      return fail(Code::Refused, "the file cannot be read", "check its disk", path);
    return fail(Code::Corruption, "the gzip file is damaged or cut off", "copy it again", path);
  };
  const auto size = static_cast<double>(std::filesystem::file_size(path, error));
  const auto progress = [file, size] {
    return std::clamp(static_cast<double>(gzoffset(file.get())) / std::max(size, 1.0), 0.0, 1.0);
  };
  return ByteStream{read, progress};
}

}  // namespace

Result<std::unique_ptr<RowReader>> open_rows(const std::string& path, const CsvFormat& format,
                                             const CsvHints& hints) {
  if (path.ends_with(".npy")) return NpyArray::open(path).and_then(read_npy);
  return open_bytes(path).and_then(
      [&](ByteStream bytes) { return read_csv(std::move(bytes), path, format, hints); });
}

std::string quoted_cell(std::string_view text) {
  constexpr std::size_t kMaxShown = 40;
  std::string shown(text);
  if (shown.size() > kMaxShown) {
    std::size_t end = kMaxShown;
    while (end > 0 && (shown[end] & 0xC0) == 0x80) --end;  // This byte continues a character.
    shown = shown.substr(0, end) + "...";
  }
  std::ranges::replace_if(
      shown, [](unsigned char c) { return c < 0x20; }, '?');
  return cat("'", shown, "'");
}

std::string quoted_names(std::span<const std::string> names, std::size_t max_named) {
  std::vector<std::string> quoted;
  for (const std::string& name : names) quoted.push_back(quoted_cell(name));
  return join_first(quoted, max_named);
}

}  // namespace paceline::trainers
