#include "paceline/os/untrusted_path.h"

#include <array>
#include <cerrno>
#include <cstring>

#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/os/file.h"

namespace paceline::os {
namespace {

namespace fs = std::filesystem;

bool is_inherited(const fs::path& path) {
  const fs::path folder = path.parent_path();
  return path == "/dev/stdin" || folder == "/dev/fd" || folder == "/proc/self/fd";
}

tl::unexpected<Error> read_failure(const fs::path& path, int number) {
  if (number == ENOENT || number == ENOTDIR)
    return fail(Code::NotFound, "there is no such file", "check the path", path.string());
  if (number == EISDIR)
    return fail(Code::Refused, "this is a folder", "name a file", path.string());
  return fail(Code::Refused, cat("the file cannot be read: ", std::strerror(number)),
              "check its permissions and its disk, and try again", path.string());
}

tl::unexpected<Error> oversized(const fs::path& path, std::uint64_t max_bytes) {
  return fail(Code::Corruption, cat("the file is larger than ", max_bytes >> 20U, " MiB"),
              "replace or remove it", path.string());
}

}  // namespace

Status check_no_link(const fs::path& path) {
  std::error_code error;
  if (!fs::is_symlink(path, error)) return {};
  return fail(Code::Refused, "this is a link, and Paceline does not write through it",
              "remove the link", path.string());
}

Status check_no_special_file(const fs::path& path) {
  std::error_code error;
  const fs::file_status status = fs::status(path, error);
  if (!fs::is_other(status) || (fs::is_fifo(status) && is_inherited(path))) return {};
  const char* kind = fs::is_fifo(status) ? "pipe" : fs::is_socket(status) ? "socket" : "device";
  return fail(Code::Refused, cat("this is a ", kind, ", not a file"), "use a regular file",
              path.string());
}

Result<std::string> read_at_most(const fs::path& path, std::uint64_t max_bytes) {
  if (auto ok = check_no_special_file(path); !ok) return fail(ok.error());
  const Fd file = open_to_read(path);
  if (!file.is_open()) return read_failure(path, errno);
  std::string bytes;
  std::error_code unknown;
  if (const std::uint64_t size = fs::file_size(path, unknown); !unknown) {
    if (size > max_bytes) return oversized(path, max_bytes);
    bytes.reserve(size);
  }
  // A pipe has no size, and a file may grow.
  for (std::array<char, 16384> piece{}; bytes.size() <= max_bytes;) {
    const ssize_t count = ::read(file.get(), piece.data(), piece.size());
    if (count == 0) return bytes;
    if (count < 0 && errno != EINTR) return read_failure(path, errno);
    if (count > 0) bytes.append(piece.data(), static_cast<std::size_t>(count));
  }
  return oversized(path, max_bytes);
}

}  // namespace paceline::os
