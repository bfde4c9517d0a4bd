#include "paceline/protocol/codec.h"

#include <cmath>
#include <limits>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/protocol/reflect.h"
#include "tests/fixtures/protocol/message_generator.h"

namespace paceline::protocol {
namespace codec_test {

std::span<const std::byte> bytes_of(const std::string& text) {
  return std::as_bytes(std::span(text));
}

Result<Message> again(const Message& message) {
  return decode(type_of(message), bytes_of(encode(message)));
}

std::string problem_with(const Message& kind, const std::string& bytes) {
  const auto decoded = decode(type_of(kind), bytes_of(bytes));
  return decoded ? "" : decoded.error().what;
}

// The round trip below would not notice a field that both the codec and the generator skip.
TEST(Reflect, VisitsEveryFieldInOrder) {
  struct Inner {
    std::uint32_t first = 0;
    std::uint32_t second = 0;
  };
  struct Outer {
    std::optional<Inner> optional;
    Inner inner;
    std::string text;
    std::vector<Inner> list;
    bool flag = false;
  } outer;
  std::vector<const void*> visited;
  for_each_field(outer, [&](const auto& field) { visited.push_back(&field); });
  EXPECT_EQ(visited, (std::vector<const void*>{&outer.optional, &outer.inner, &outer.text,
                                               &outer.list, &outer.flag}));
}

// docs/reference/wire-format.md shows the same example.
TEST(Codec, WritesTheDocumentedBytes) {
  const PushRefused message{.push = {WorkerId{2}, 1, 300}, .why = "no"};
  EXPECT_EQ(encode(message), "\x02\x01\xac\x02\x02no");
}

TEST(Codec, DecodesWhatItEncoded) {
  testing::MessageGenerator generator{Rng(1)};
  for (std::uint32_t type = 1; type <= kTypes; ++type) {
    for (int i = 0; i < 200; ++i) {
      const Message message = generator.message(type);
      const auto decoded = again(message);
      ASSERT_TRUE(decoded) << to_string(decoded.error());
      ASSERT_EQ(*decoded, message) << name_of(message);
    }
  }
}

TEST(Codec, DamagedBytesGiveAnErrorOrAnotherMessage) {
  Rng rng(2);
  testing::MessageGenerator generator{Rng(3)};
  int refused = 0;
  for (int i = 0; i < 5000; ++i) {
    const auto type = static_cast<std::uint32_t>(1 + rng.below(kTypes));
    std::string bytes = encode(generator.message(type));
    for (auto n = 1 + rng.below(3); n > 0 && !bytes.empty(); --n) {
      bytes[rng.below(bytes.size())] = static_cast<char>(rng.below(256));
    }
    if (rng.chance(1, 4)) bytes.resize(rng.below(bytes.size() + 1));
    const auto decoded = decode(type, bytes_of(bytes));
    if (!decoded) {
      EXPECT_EQ(decoded.error().code, Code::Corruption);
      ++refused;
      continue;
    }
    ASSERT_EQ(encode(*decoded), bytes) << "a message has only one encoding";
  }
  EXPECT_GT(refused, 1000);
}

TEST(Codec, NamesEachMessage) {
  testing::MessageGenerator generator{Rng(4)};
  std::set<std::string_view> names;
  for (std::uint32_t type = 1; type <= kTypes; ++type) {
    names.insert(name_of(generator.message(type)));
  }
  EXPECT_EQ(names.size(), kTypes);
  EXPECT_EQ(name_of(Push{}), "Push");
}

TEST(Codec, RefusesUnknownTypes) {
  for (const std::uint32_t type : {0U, kTypes + 1, 1'000'000U}) {
    const auto decoded = decode(type, {});
    ASSERT_FALSE(decoded);
    EXPECT_EQ(decoded.error().code, Code::Corruption);
    EXPECT_NE(decoded.error().what.find("unknown type"), std::string::npos);
  }
}

TEST(Codec, RefusesBytesThatItWouldNotWrite) {
  using namespace std::string_literals;
  EXPECT_EQ(problem_with(Probe{}, ""), "a message of type Probe with too few bytes");
  EXPECT_EQ(problem_with(Probe{}, "\x01\x01"),
            "a message of type Probe with bytes after its last field");
  EXPECT_EQ(problem_with(Probe{}, "\x81\x00"s),
            "a message of type Probe with a number that is padded with zeros");
  EXPECT_EQ(problem_with(Probe{}, std::string(9, '\xff') + "\x01"), "");
  EXPECT_EQ(problem_with(Probe{}, std::string(9, '\xff') + "\x02"),
            "a message of type Probe with a number that is too large");
  EXPECT_EQ(problem_with(Goodbye{}, "\x02"),
            "a message of type Goodbye with a number that is too large");
  // This list claims kMaxList updates, and has none.
  EXPECT_EQ(problem_with(Decide{}, "\x01\x80\x80\x80\x02"),
            "a message of type Decide with too few bytes");
  EXPECT_EQ(problem_with(Decide{}, "\x01\x81\x80\x80\x02"),
            "a message of type Decide with a list that is too long");
}

TEST(Codec, RefusesValuesOutsideTheirLimits) {
  constexpr double kNaN = std::numeric_limits<double>::quiet_NaN();
  const std::vector<Message> invalid = {
      Join{.parameter_count = kMaxFloats + 1},
      Join{.tensors = {{"w", {0, 1}}}},
      Join{.tensors = {{"w", {kMaxFloats + 1}}}},
      Join{.tensors = {{"w", {kMaxFloats, 2}}}},
      Join{.tensors = {{"w", {1}, static_cast<TensorKind>(4)}}},
      Join{.tensors = {{"t", {}, TensorKind::Table}}},
      Join{.tensors = {{"t", {kMaxTableRows + 1}, TensorKind::Table}}},
      Join{.tensors = {{"t", {1}, TensorKind::Table}, {"w", {1}}}},
      Configure{.optimizer_configs = {{"sgd"}}, .parts = {{5, TensorKind::Table, 0, 0}}},
      Configure{.optimizer_configs = {{"sgd"}}, .parts = {{5, TensorKind::Table, 0, 2}}},
      Configure{.optimizer_configs = {{"sgd"}}, .parts = {{4, TensorKind::Table, 0, 2}, {1}}},
      Push{.row_bytes = 6},
      Parameters{.rows = {.bytes = 6}},
      Lease{.samples = {0, {{kMaxSamples, 1}}}},
      Lease{.samples = {kMaxSamples, {{0, 1}}}},
      Join{.partitions = {.sizes = {1, 1}, .names = {"a"}}},
      Join{.partitions = {.sizes = {1}, .names = {std::string(kMaxPartitionName + 1, 'a')}}},
      Lease{.batch = 0},
      CommitMarker{1, {20, 0, {{0, 10}, {0, 10}}}},
      CommitMarker{1, {0, 11, {{0, 10}}}},
      Push{.hyperparameters = {{std::numeric_limits<float>::infinity()}}},
      Push{.hyperparameters = {{.skipped = {2, 1}}}},
      Decide{.updates = {{.backdating = Backdating{.rate = 0}}}},
      ScriptTiming{.side_seconds = -1},
      Assign{.encoding = {static_cast<Compression>(6)}},
      Push{.compression = {Compression::LowRank, CompressionSpec::kMaxRank + 1}},
      Configure{.optimizer_configs = {{"sgd"}}, .tensors = {{0, 1}}},
      Welcome{.shards = {{kMaxIndex, "", 0, 1}}},
      Welcome{.shards = {{0, "", kMaxFloats, 1}}},
      Welcome{.shards = {{0, "", ~std::uint64_t{0}, 2}}},
      Configure{kMaxFloats, 1, {{"sgd"}}},
      Configure{.optimizer_configs = {{.name = "sgd", .momentum = kNaN}}},
      Push{{WorkerId{kMaxIndex}, 1, 1}},
      Decide{1, {{{}, 1, 1, std::numeric_limits<float>::quiet_NaN(), 1}}, {}, {}},
      Decide{1, {{{}, 1, 1, 1, 1.5F}}, {}, {}},
      Decide{1, {{{}, 1, 2, 1, 1}}, {}, {}},
      Decide{1, {{{{WorkerId{kMaxIndex}, 1, 1}}, 1, 1, 1, 1}}, {}, {}},
      Decide{1, {}, {{WorkerId{kMaxIndex}, 1, 1}}, {}},
      Decide{1, {}, {}, {{{static_cast<Role>(5), 0}, 1, 1}}},
      Decide{1, {}, {}, {{{Role::Worker, kMaxIndex}, 1, 1}}},
      Evaluated{1, 1, 1.5, 0},
      Evaluated{1, 1, -0.5, 0},
      Evaluated{1, 1, std::nan(""), 0},
      Evaluated{.recall = {0.5, 1.5}},
      Failed{static_cast<ExitCode>(6), ""},
  };
  for (std::size_t i = 0; i < invalid.size(); ++i) {
    const auto decoded = again(invalid[i]);
    ASSERT_FALSE(decoded) << i << ", " << name_of(invalid[i]);
    EXPECT_EQ(decoded.error().code, Code::Corruption);
    EXPECT_NE(decoded.error().what.find(name_of(invalid[i])), std::string::npos);
  }
}

TEST(Codec, LimitsTheMemoryOfAllListsTogether) {
  const Enroll large{.tensors = std::vector<Tensor>(200'000, {"w", {2, 2}})};
  EXPECT_EQ(problem_with(Enroll{}, encode(large)), "");
  const Enroll hollow{.tensors =
                          std::vector<Tensor>(1500, {.aliases = std::vector<std::string>(1000)})};
  EXPECT_EQ(problem_with(Enroll{}, encode(hollow)),
            "a message of type Enroll with lists that need too much memory");
}

// A run that diverges still reports its loss.
TEST(Codec, KeepsALossThatIsNotFinite) {
  const auto decoded = again(Progress{.loss = std::numeric_limits<float>::quiet_NaN()});
  ASSERT_TRUE(decoded);
  EXPECT_TRUE(std::isnan(std::get<Progress>(*decoded).loss));
}

TEST(Codec, CutsALongTextAndRefusesOneThatWasNotCut) {
  const auto decoded = again(Expelled{.why = std::string(kMaxText + 9, 'x')});
  ASSERT_TRUE(decoded);
  EXPECT_EQ(std::get<Expelled>(*decoded).why.size(), kMaxText);
  EXPECT_EQ(problem_with(Expelled{}, "\x01\x81\x80\x01" + std::string(kMaxText + 1, 'x')),
            "a message of type Expelled with a text that is too long");
}

}  // namespace codec_test
}  // namespace paceline::protocol
