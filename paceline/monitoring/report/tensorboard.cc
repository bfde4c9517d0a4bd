#include "paceline/monitoring/report/tensorboard.h"

#include <bit>
#include <chrono>
#include <cmath>
#include <filesystem>
#include <limits>
#include <utility>

#include <boost/crc.hpp>

#include "paceline/base/text.h"
#include "paceline/os/events.h"
#include "paceline/os/file.h"
#include "paceline/os/self.h"

// The file is a TFRecord file of tensorflow.Event messages. We encode their seven fields by hand,
// because LibTorch brings a protobuf library that conflicts with any other.
namespace paceline::monitoring {
namespace {

using Crc32c = boost::crc_optimal<32, 0x1EDC6F41, 0xFFFFFFFF, 0xFFFFFFFF, true, true>;

template <typename Unsigned>
std::string little_endian(Unsigned value) {
  std::string bytes;
  for (std::size_t i = 0; i < sizeof value; ++i) bytes += static_cast<char>(value >> (8 * i));
  return bytes;
}

std::string varint(std::uint64_t value) {
  std::string bytes;
  for (; value >= 0x80; value >>= 7U) bytes += static_cast<char>(value | 0x80U);
  return bytes + static_cast<char>(value);
}

// A field begins with its number and its wire type.
std::string int_field(unsigned id, std::uint64_t value) { return varint(id << 3U) + varint(value); }
std::string double_field(unsigned id, double value) {
  return varint(id << 3U | 1U) + little_endian(std::bit_cast<std::uint64_t>(value));
}
std::string bytes_field(unsigned id, const std::string& bytes) {
  return varint(id << 3U | 2U) + varint(bytes.size()) + bytes;
}
std::string float_field(unsigned id, float value) {
  return varint(id << 3U | 5U) + little_endian(std::bit_cast<std::uint32_t>(value));
}

std::string with_checksum(const std::string& bytes) {
  Crc32c crc;
  crc.process_bytes(bytes.data(), bytes.size());
  return bytes +
         little_endian<std::uint32_t>(std::rotr<std::uint32_t>(crc.checksum(), 15) + 0xA282EAD8U);
}

// Event has wall_time = 1, step = 2, file_version = 3 and summary = 5.
std::string event_record(double wall_time, const std::string& fields) {
  const std::string event = double_field(1, wall_time) + fields;
  return with_checksum(little_endian<std::uint64_t>(event.size())) + with_checksum(event);
}

// Summary has value = 1. Summary.Value has tag = 1 and simple_value = 2.
std::string scalar_fields(const Point& point) {
  const bool overflows = std::abs(point.value) > double{std::numeric_limits<float>::max()};
  const auto value = static_cast<float>(overflows ? point.value * HUGE_VAL : point.value);
  const std::string scalar =
      bytes_field(1, valid_text(point.name, kMaxPointName)) + float_field(2, value);
  return int_field(2, point.step) + bytes_field(5, bytes_field(1, scalar));
}

}  // namespace

TensorBoardWriter::TensorBoardWriter(std::string folder, std::uint64_t max_bytes)
    : folder_(std::move(folder)), max_bytes_(max_bytes) {}

void TensorBoardWriter::add(const Frame& frame) {
  // A script may log before the first step, when frames have no time yet.
  const std::chrono::duration<double> now = std::chrono::system_clock::now().time_since_epoch();
  std::string records;
  for (const Point& point : frame.points) {
    const double wall_time = frame.began > 0 ? frame.began + point.seconds : now.count();
    if (is_wanted(point.name, wall_time)) records += event_record(wall_time, scalar_fields(point));
  }
  if (!records.empty()) append(records, frame.began > 0 ? frame.began : now.count());
}

bool TensorBoardWriter::is_wanted(const std::string& name, double wall_time) {
  if (size_ < max_bytes_ / 2) return true;
  if (const double minute = std::floor(wall_time / 60); minute > minute_) {
    minute_ = minute;
    names_in_minute_.clear();
  }
  return names_in_minute_.size() < kMaxFramePoints && names_in_minute_.insert(name).second;
}

// Opens the file each time, so that it goes on if somebody deletes the file or its folder.
void TensorBoardWriter::append(const std::string& records, double wall_time) {
  if (path_.empty()) {
    // TensorBoard reads a folder's files in the order of their names.
    path_ =
        cat(folder_, "/events.out.tfevents.", fixed(wall_time, 0), ".paceline.", os::process_id());
  }
  std::error_code ignored;
  std::filesystem::create_directory(folder_, ignored);
  const os::Fd file = os::open_to_append(path_, os::Append::WithoutWaiting);
  if (!file.is_open()) return;
  size_ = os::size_of(file);
  const std::string bytes =
      size_ == 0 ? event_record(wall_time, bytes_field(3, "brain.Event:2")) + records : records;
  if (size_ + bytes.size() > max_bytes_) return;
  std::string rest = bytes;
  os::write_some(file.get(), rest);  // At the limit of file sizes a second write raises SIGXFSZ.
  if (os::size_of(file) < size_ + bytes.size()) return os::truncate(file, size_);
  size_ += bytes.size();
}

}  // namespace paceline::monitoring
