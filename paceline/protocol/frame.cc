#include "paceline/protocol/frame.h"

#include <algorithm>
#include <cstring>
#include <new>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/protocol/codec.h"
#include "paceline/protocol/little_endian.h"
#include "paceline/protocol/payload_limit.h"

namespace paceline::protocol {
namespace {

constexpr std::uint32_t kMagic = 0x314C4350;  // "PCL1"
constexpr std::uint16_t kShared = 1;          // flag
constexpr std::size_t kStagingBytes = 64U << 10U;
// Size from which a direct read into the target is worth its own system call.
constexpr std::size_t kDirectBytes = kStagingBytes / 2;

// The receiver keeps the parts of a checkpoint for long, and reads them seldom.
bool is_drafted(std::uint32_t type) { return type == type_of(ShardState{}); }

// A worker copies a pull of whole tables at once. In memory it would be their third copy (ADR 34).
bool has_whole_tables(const FrameHeader& header, std::span<const std::byte> head) {
  constexpr std::uint64_t kMinBytes = 16U << 20U;
  if (header.type != type_of(Parameters{}) || header.payload_bytes < kMinBytes) return false;
  const Result<Message> message = decode(header.type, head);
  if (!message) return false;
  const RowFormat& rows = std::get<Parameters>(*message).rows;
  return rows.bytes >= kMinBytes && !rows.base;
}

std::string frame_of(std::uint16_t type, std::string_view head, std::uint64_t payload_bytes,
                     bool is_shared) {
  const auto header =
      encode_header({type, static_cast<std::uint32_t>(head.size()), payload_bytes, is_shared});
  std::string frame;
  frame.reserve(header.size() + head.size());
  frame.append(reinterpret_cast<const char*>(header.data()), header.size());
  return frame += head;
}

}  // namespace

std::array<std::byte, kFrameHeaderBytes> encode_header(const FrameHeader& header) {
  std::array<std::byte, kFrameHeaderBytes> bytes{};
  detail::store<std::uint32_t>(bytes, 0, kMagic);
  detail::store<std::uint16_t>(bytes, 4, header.type);
  detail::store<std::uint16_t>(bytes, 6, header.is_shared ? kShared : 0);
  detail::store<std::uint32_t>(bytes, 8, header.head_bytes);
  detail::store<std::uint64_t>(bytes, 12, header.payload_bytes);
  return bytes;
}

Result<FrameHeader> decode_header(std::span<const std::byte, kFrameHeaderBytes> bytes,
                                  const Limits& limits, std::uint64_t model_floats) {
  if (detail::load<std::uint32_t>(bytes, 0) != kMagic) {
    return fail(Code::Corruption, "bytes that are not a frame (wrong magic)");
  }
  const auto flags = detail::load<std::uint16_t>(bytes, 6);
  const FrameHeader header{detail::load<std::uint16_t>(bytes, 4),
                           detail::load<std::uint32_t>(bytes, 8),
                           detail::load<std::uint64_t>(bytes, 12), flags == kShared};
  if (header.type > kTypes) {
    return fail(Code::Corruption, cat("a frame of the unknown type ", header.type));
  }
  if (flags > (header.payload_bytes > 0 ? kShared : 0)) {
    return fail(Code::Corruption, cat("a frame with the unknown flags ", flags));
  }
  if (header.head_bytes > limits.head_bytes) {
    return fail(Code::Corruption,
                cat("a message of ", header.head_bytes, " bytes, more than ", limits.head_bytes));
  }
  const std::uint64_t max_bytes = max_payload_bytes(header.type, limits, model_floats);
  if (header.payload_bytes > max_bytes) {
    return fail(Code::Corruption,
                cat("a payload of ", header.payload_bytes, " bytes, more than ", max_bytes));
  }
  return header;
}

std::string encode_frame(const Message& message, std::uint64_t payload_bytes, bool is_shared) {
  return frame_of(static_cast<std::uint16_t>(type_of(message)), encode(message), payload_bytes,
                  is_shared);
}

std::string encode_refusal(std::string_view why) {
  return frame_of(kRefusal, why.substr(0, kMaxText), 0, false);
}

FrameReader::FrameReader(const Limits& limits, BufferPool& pool)
    : limits_(limits), pool_(pool), staging_(kStagingBytes) {}

std::span<std::byte> FrameReader::target() {
  std::span<std::byte> all;
  if (state_ == State::Head) {
    head_.resize(std::min<std::size_t>(header_.head_bytes, filled_ + kStagingBytes));
    all = head_;
  }
  if (state_ == State::Payload) all = payload_->bytes();
  return all.subspan(filled_);
}

std::span<std::byte> FrameReader::space() {
  if (staged_begin_ == staged_end_) {
    staged_begin_ = staged_end_ = 0;
    if (state_ == State::Head || state_ == State::Payload) {
      const std::span<std::byte> rest = target();
      direct_ = rest.size() >= kDirectBytes;
      if (direct_) return rest;
    }
  }
  direct_ = false;
  if (staged_begin_ > 0) {  // Only the start of a header is left.
    std::memmove(staging_.data(), staging_.data() + staged_begin_, staged_end_ - staged_begin_);
    staged_end_ -= staged_begin_;
    staged_begin_ = 0;
  }
  return std::span(staging_).subspan(staged_end_);
}

void FrameReader::commit(std::size_t n) {
  std::size_t& end = direct_ ? filled_ : staged_end_;
  const std::size_t room = direct_ ? target().size() : staging_.size() - staged_end_;
  PACELINE_CHECK(n <= room, "no more bytes than there was space for");
  end += n;
}

Status FrameReader::begin_frame() {
  const auto bytes =
      std::span<const std::byte>(staging_).subspan(staged_begin_).first<kFrameHeaderBytes>();
  const auto header = decode_header(bytes, limits_, model_floats_);
  if (!header) return fail(header.error());
  header_ = *header;
  head_.reserve(header_.head_bytes);
  staged_begin_ += kFrameHeaderBytes;
  filled_ = 0;
  state_ = State::Head;
  return {};
}

void FrameReader::begin_payload() {
  if (is_drafted(header_.type)) {
    draft_ = pool_.draft(header_.payload_bytes);
  } else if (has_whole_tables(header_, head_)) {
    draft_ = pool_.file_draft(header_.payload_bytes);
  } else {
    payload_ = pool_.take(header_.payload_bytes);
  }
  state_ = draft_ ? State::Draft : State::Payload;
  filled_ = 0;
}

// Returns true when the head or payload is complete.
bool FrameReader::fill_from_staging() {
  const std::span<std::byte> rest = target();
  const std::size_t n = std::min(rest.size(), staged_end_ - staged_begin_);
  if (n > 0) std::memcpy(rest.data(), staging_.data() + staged_begin_, n);
  staged_begin_ += n;
  filled_ += n;
  return filled_ == (state_ == State::Head ? header_.head_bytes : header_.payload_bytes);
}

// Returns true when the draft is complete.
bool FrameReader::fill_draft() {
  const std::size_t n =
      std::min<std::size_t>(header_.payload_bytes - filled_, staged_end_ - staged_begin_);
  draft_->append(std::span(staging_).subspan(staged_begin_, n));
  staged_begin_ += n;
  filled_ += n;
  return filled_ == header_.payload_bytes;
}

Frame FrameReader::finish_frame(Payload payload) {
  state_ = State::Header;
  filled_ = 0;
  return Frame{header_.type, std::exchange(head_, {}), std::move(payload),
               header_.is_shared ? header_.payload_bytes : 0};
}

Result<std::optional<Frame>> FrameReader::advance() {
  if (state_ == State::Header) {
    if (staged_end_ - staged_begin_ < kFrameHeaderBytes) return std::nullopt;
    if (const Status begun = begin_frame(); !begun) return fail(begun.error());
  }
  if (state_ == State::Head) {
    if (!fill_from_staging()) return std::nullopt;
    if (header_.payload_bytes == 0 || header_.is_shared) return finish_frame(nullptr);
    begin_payload();
  }
  if (state_ == State::Draft) {
    if (!fill_draft()) return std::nullopt;
    return finish_frame(std::exchange(draft_, nullptr)->finish());
  }
  if (!fill_from_staging()) return std::nullopt;
  return finish_frame(std::exchange(payload_, nullptr));
}

Result<std::optional<Frame>> FrameReader::next() {
  if (state_ == State::Broken) return fail(error_);
  try {
    auto frame = advance();
    if (frame) return frame;
    error_ = frame.error();
  } catch (const std::bad_alloc&) {
    error_ = {Code::Refused, cat("no memory for a payload of ",
                                 bytes_text(static_cast<double>(header_.payload_bytes)))};
  }
  state_ = State::Broken;
  return fail(error_);
}

}  // namespace paceline::protocol
