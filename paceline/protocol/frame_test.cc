#include "paceline/protocol/frame.h"

#include <algorithm>
#include <cstring>
#include <new>
#include <string>

#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/protocol/codec.h"
#include "paceline/protocol/payload_limit.h"
#include "tests/fixtures/protocol/message_generator.h"

namespace paceline::protocol {
namespace frame_test {

// Counts what is asked of it; refuses to give more than it may.
class CountingPool final : public BufferPool {
 public:
  explicit CountingPool(std::size_t max_size = ~std::size_t{0}) : max_size_(max_size) {}
  MutablePayload take(std::size_t size) override {
    if (size > max_size_) throw std::bad_alloc();
    taken += size;
    return heap_.take(size);
  }
  std::unique_ptr<Draft> draft(std::size_t size) override { return heap_.draft(size); }
  std::unique_ptr<Draft> file_draft(std::size_t size) override {
    filed += size;
    return heap_.draft(size);
  }
  std::size_t taken = 0;
  std::size_t filed = 0;

 private:
  HeapPool heap_;
  std::size_t max_size_;
};

struct Sent {
  Message message;
  std::string payload;
};

std::string stream_of(const std::vector<Sent>& all) {
  std::string stream;
  for (const Sent& sent : all) {
    stream += encode_frame(sent.message, sent.payload.size()) + sent.payload;
  }
  return stream;
}

std::string text_of(std::span<const std::byte> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

// Reads at most `max_bytes` bytes of the stream; 0 at its end.
std::size_t read_some(std::string_view& stream, FrameReader& reader, std::size_t max_bytes) {
  const auto space = reader.space();
  EXPECT_FALSE(space.empty());
  const std::size_t n = std::min({space.size(), stream.size(), max_bytes});
  std::memcpy(space.data(), stream.data(), n);
  reader.commit(n);
  stream.remove_prefix(n);
  return n;
}

void expect_frame(const Frame& frame, const Sent& sent) {
  EXPECT_EQ(frame.type, type_of(sent.message));
  const auto message = decode(frame.type, frame.head);
  ASSERT_TRUE(message) << to_string(message.error());
  EXPECT_EQ(*message, sent.message);
  EXPECT_EQ(frame.payload == nullptr, sent.payload.empty());
  if (frame.payload) {
    EXPECT_TRUE(text_of(frame.payload->bytes()) == sent.payload);
  }
}

std::vector<Sent> conversation(Rng& rng) {
  testing::MessageGenerator generator{rng.stream("messages", rng.next())};
  std::vector<Sent> all;
  for (auto n = rng.below(8); n > 0; --n) {
    Sent sent{generator.message(static_cast<std::uint32_t>(1 + rng.below(kTypes))), {}};
    const std::size_t sizes[] = {0, 1, 100, 40'000, 70'000, 200'000};
    if (max_payload_bytes(type_of(sent.message), {}) > 0) sent.payload.resize(sizes[rng.below(6)]);
    for (std::size_t i = 0; i < sent.payload.size(); i += 61) {
      sent.payload[i] = static_cast<char>(rng.below(256));
    }
    all.push_back(std::move(sent));
  }
  return all;
}

// However the stream is cut into pieces, the same frames come out.
TEST(Frame, ReadsAnyStreamInAnyPieces) {
  Rng rng(1);
  for (int round = 0; round < 150; ++round) {
    const auto all = conversation(rng);
    const std::string bytes = stream_of(all);
    std::string_view stream = bytes;
    HeapPool pool;
    FrameReader reader(Limits{}, pool);
    std::size_t seen = 0;
    const std::size_t max_bytes = rng.chance(1, 5) ? 7 : std::size_t{1} << rng.below(20);
    while (read_some(stream, reader, 1 + rng.below(max_bytes)) > 0) {
      for (;;) {
        auto frame = reader.next();
        ASSERT_TRUE(frame) << to_string(frame.error());
        if (!*frame) break;
        ASSERT_LT(seen, all.size());
        expect_frame(**frame, all[seen++]);
      }
    }
    EXPECT_EQ(seen, all.size());
    EXPECT_FALSE(reader.mid_frame());
  }
}

TEST(Frame, ALongHeadGrowsAsItArrives) {
  const Sent sent{Initialise{.version = 0, .scalars = std::vector<float>(100'000, 1)}, "payload"};
  const std::string bytes = stream_of({sent});
  std::string_view stream = bytes;
  HeapPool pool;
  FrameReader reader(Limits{}, pool);
  std::optional<Frame> frame;
  while (!frame) {
    EXPECT_LE(reader.space().size(), 64U << 10U);
    ASSERT_GT(read_some(stream, reader, 50'000), 0U);
    frame = reader.next().value();
  }
  expect_frame(*frame, sent);
}

// Bytes of a large payload go straight into its buffer: no copy on the way.
TEST(Frame, OffersTheBufferOfALargePayload) {
  HeapPool pool;
  FrameReader reader(Limits{}, pool);
  std::string payload(1'000'000, 'p');
  const std::string bytes = stream_of({{Initialise{}, payload}});
  std::string_view stream = bytes;
  read_some(stream, reader, bytes.size() - payload.size() + 10);
  ASSERT_TRUE(reader.next());
  EXPECT_TRUE(reader.mid_frame());
  const auto space = reader.space();
  EXPECT_EQ(space.size(), payload.size() - 10);
  std::memcpy(space.data(), stream.data(), space.size());
  reader.commit(space.size());
  const auto frame = reader.next();
  ASSERT_TRUE(frame && *frame);
  EXPECT_EQ((*frame)->payload->bytes().data() + 10, space.data());
}

const auto kPush = static_cast<std::uint16_t>(type_of(Push{}));

std::string header_text(std::uint16_t type, std::uint32_t head, std::uint64_t payload) {
  return text_of(encode_header({type, head, payload}));
}

TEST(Frame, RefusesABadHeaderBeforeItTakesMemory) {
  const Limits limits{.head_bytes = 1000, .payload_bytes = 5000};
  std::string magic = header_text(1, 0, 0);
  magic[3] ^= 1;
  std::string flags = header_text(1, 0, 0);
  flags[6] = 2;
  const std::string bad[] = {magic,
                             flags,
                             header_text(static_cast<std::uint16_t>(kTypes + 1), 0, 0),
                             header_text(1, 1001, 0),
                             encode_frame(Ping{}, 1),
                             header_text(kPush, 0, 5001),
                             header_text(kPush, 0, ~std::uint64_t{0})};
  for (const std::string& bytes : bad) {
    CountingPool pool;
    FrameReader reader(limits, pool);
    std::string_view stream = bytes;
    read_some(stream, reader, bytes.size());
    const auto frame = reader.next();
    ASSERT_FALSE(frame);
    EXPECT_EQ(frame.error().code, Code::Corruption);
    EXPECT_EQ(pool.taken, 0U);
    EXPECT_EQ(reader.next().error(), frame.error());  // and stays broken
  }
}

TEST(Frame, TakesWhatTheLimitsAllow) {
  const Limits limits{.head_bytes = 1000, .payload_bytes = 5000};
  CountingPool pool;
  FrameReader reader(limits, pool);
  const std::string bytes = header_text(kPush, 1000, 5000) + std::string(1000, 'h');
  std::string_view stream = bytes;
  read_some(stream, reader, bytes.size());
  const auto frame = reader.next();
  ASSERT_TRUE(frame);
  EXPECT_FALSE(*frame);
  EXPECT_EQ(pool.taken, 5000U);
}

TEST(Frame, OnlyALargePullOfWholeTablesGoesToAFile) {
  constexpr std::size_t kLarge = 16U << 20U;
  const std::pair<RowFormat, std::size_t> cases[] = {
      {{.bytes = kLarge}, kLarge}, {{.bytes = kLarge, .base = 3}, 0}, {{.bytes = 8}, 0}};
  for (const auto& [rows, filed] : cases) {
    CountingPool pool;
    FrameReader reader(Limits{}, pool);
    const Sent sent{Parameters{.rows = rows}, std::string(kLarge - 1, 'a') + 'z'};
    const std::string bytes = stream_of({sent});
    std::optional<Frame> frame;
    for (std::string_view stream = bytes; !frame && read_some(stream, reader, bytes.size()) > 0;)
      frame = reader.next().value();
    ASSERT_TRUE(frame);
    expect_frame(*frame, sent);
    EXPECT_EQ(pool.filed, filed);
    EXPECT_EQ(pool.taken, kLarge - filed);
  }
}

// The machine has less memory than the limits allow: an error of the link, not the end of us.
TEST(Frame, LackOfMemoryIsAnError) {
  CountingPool pool(100);
  FrameReader reader(Limits{}, pool);
  const std::string bytes = header_text(kPush, 0, 101);
  std::string_view stream = bytes;
  read_some(stream, reader, bytes.size());
  const auto frame = reader.next();
  ASSERT_FALSE(frame);
  EXPECT_EQ(frame.error().code, Code::Refused);
}

// The layout is part of the protocol.
TEST(Frame, HeaderIsLittleEndianAtFixedPlaces) {
  const std::string bytes = header_text(0x0102, 0x03040506, 0x0708090A0B0C0D0EULL);
  EXPECT_EQ(bytes.substr(0, 4), "PCL1");
  EXPECT_EQ(bytes.substr(4), std::string("\x02\x01\x00\x00\x06\x05\x04\x03"
                                         "\x0e\x0d\x0c\x0b\x0a\x09\x08\x07",
                                         16));
}

TEST(Frame, APayloadAbove2GiBKeepsItsLength) {
  const std::uint64_t large = (std::uint64_t{3} << 30U) + 5;
  const auto header = decode_header(encode_header({kPush, 0, large}), Limits{});
  ASSERT_TRUE(header) << to_string(header.error());
  EXPECT_EQ(header->payload_bytes, large);
  EXPECT_FALSE(decode_header(encode_header({kPush, 0, Limits{}.payload_bytes + 1}), Limits{}));
}

TEST(FrameReader, TakesNoMemoryOfThePoolForThePartsOfACheckpoint) {
  const std::vector<Sent> all{{ShardState{1, 2}, std::string(200'000, 's') + "end"},
                              {Parameters{}, "four"}};
  const std::string bytes = stream_of(all);
  std::string_view stream = bytes;
  CountingPool pool;
  FrameReader reader({}, pool);
  std::size_t count = 0;
  while (read_some(stream, reader, 50'000) > 0) {
    while (const auto frame = reader.next().value()) expect_frame(*frame, all.at(count++));
  }
  EXPECT_EQ(count, all.size());
  EXPECT_EQ(pool.taken, 4U);
}

}  // namespace frame_test
}  // namespace paceline::protocol
