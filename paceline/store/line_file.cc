#include "paceline/store/line_file.h"

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/store/run_folder.h"

namespace paceline::store {
namespace {

constexpr std::size_t kGather = 256U << 10U;  // bytes

std::uint64_t lines_in(std::string_view text) {
  return static_cast<std::uint64_t>(std::ranges::count(text, '\n'));
}

}  // namespace

LineFile::LineFile(std::string path, std::uint64_t max_bytes, Full full, bool goes_on)
    : path_(std::move(path)), max_bytes_(max_bytes), full_(full) {
  fd_ = os::open_to_append(path_, goes_on ? os::Append::ToEnd : os::Append::ToEmptied);
  if (!fd_.is_open()) problem_ = std::strerror(errno);
  size_ = os::size_of(fd_);
}

void LineFile::append(std::string_view line) {
  const bool fits = size_ + buffer_.size() + line.size() < max_bytes_;
  if (!fits && full_ == Full::KeepFirst) max_bytes_ = 0;  // A shorter line may not follow either.
  const bool is_wanted = offered_++ % every_ == 0;
  if (!fd_.is_open() || !is_wanted || (!fits && full_ == Full::KeepFirst)) {
    ++left_out_;
    return;
  }
  buffer_ += line;
  buffer_ += '\n';
  if (buffer_.size() >= kGather) flush();
}

void LineFile::flush() {
  if (fd_.is_open() && full_ == Full::ThinOut && size_ + buffer_.size() > max_bytes_) thin_out();
  const std::size_t written = fd_.is_open() ? os::write_all(fd_.get(), buffer_) : 0;
  if (fd_.is_open() && written < buffer_.size()) return give_up(written);
  size_ += written;
  buffer_.clear();
}

void LineFile::thin_out() {
  every_ *= 2;
  const auto text = read_file(path_);
  if (!text) return give_up(0);
  std::string kept;
  bool keep = true;
  for (std::size_t begin = 0, end = 0; begin < text->size(); begin = end, keep = !keep) {
    end = std::min(text->find('\n', begin), text->size() - 1) + 1;
    if (keep) kept.append(*text, begin, end - begin);
  }
  if (!write_file(path_, kept)) return give_up(0);
  left_out_ += lines_in(*text) - lines_in(kept);
  size_ = kept.size();
  fd_ = os::open_to_append(path_);  // write_file() has made a new file.
}

// Stops writing, most likely because the disk is full. The file still ends with a whole line.
void LineFile::give_up(std::size_t written) {
  problem_ = std::strerror(errno);
  const std::string_view text = buffer_;
  const std::size_t whole = text.substr(0, written).rfind('\n') + 1;  // 0 without a newline.
  os::truncate(fd_, size_ + whole);
  left_out_ += lines_in(text.substr(whole));
  fd_.reset();
  buffer_.clear();
}

}  // namespace paceline::store
