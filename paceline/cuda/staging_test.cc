#include "paceline/cuda/staging.h"

#include <algorithm>
#include <deque>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::cuda::staging_test {

// Each operand adds its number to its bytes. Through the buffer, that must have the same effect.
TEST(Staging, GivesTheResultOfTheHostsMemory) {
  for (std::uint64_t seed = 0; seed < 300; ++seed) {
    Rng rng(seed);
    std::vector<std::byte> host(64);
    for (std::byte& each : host) each = static_cast<std::byte>(rng.next());
    std::vector<std::byte> expected = host;
    std::deque<std::byte*> pointers;
    std::vector<Operand> operands;
    for (std::size_t i = rng.next() % 6; i < 6; ++i) {
      const auto bytes = std::span(host).subspan(rng.next() % 14 * 4, 4 + rng.next() % 2 * 4);
      pointers.push_back(host.data());
      operands.push_back(
          {static_cast<void*>(&pointers.back()), bytes, 4, static_cast<Access>(rng.next() % 3)});
    }
    const auto run = [&](const auto& base_of) {
      int read = 0;
      for (std::size_t i = 0; i < operands.size(); ++i) {
        const auto [pointer, bytes, alignment, access] = operands[i];
        for (std::byte& each : std::span(base_of(i) + (bytes.data() - host.data()), bytes.size())) {
          if (access != Access::Write) read += static_cast<int>(each);
          if (access != Access::Read) each = static_cast<std::byte>(read + 1);
        }
      }
      return read;
    };
    const int wanted = run([&](std::size_t) { return expected.data(); });

    const Staging staging(operands);
    std::vector<std::byte> buffer(staging.size(), std::byte{0xcd});
    staging.redirect(buffer.data());
    for (const auto& [bytes, offset] : staging.uploads()) std::ranges::copy(bytes, &buffer[offset]);
    const std::vector<std::byte*> moved(pointers.begin(), pointers.end());
    EXPECT_EQ(run([&](std::size_t i) { return moved[i]; }), wanted) << seed;
    for (const auto& [bytes, offset] : staging.downloads())
      std::copy_n(&buffer[offset], bytes.size(), bytes.begin());
    EXPECT_TRUE(host == expected) << seed;
  }
}

TEST(Staging, CopiesNeighboursAtOnceAndAlignsEachOperand) {
  std::vector<std::byte> host(64);
  const auto read = [&](std::size_t first, std::size_t size, std::size_t alignment) {
    return Operand{nullptr, std::span(host).subspan(first, size), alignment};
  };
  const Staging staging({read(9, 8, 4), read(1, 8, 4), read(17, 2, 2), read(19, 8, 8)});
  ASSERT_EQ(staging.uploads().size(), 2U);
  EXPECT_EQ(staging.uploads()[0].host.size(), 18U);
  EXPECT_EQ(staging.uploads()[1].offset % 8, 0U);
}

}  // namespace paceline::cuda::staging_test
