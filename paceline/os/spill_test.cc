#include "paceline/os/spill.h"

#include <csignal>
#include <cstring>
#include <fstream>
#include <utility>
#include <vector>

#include <gtest/gtest.h>
#include <sys/resource.h>
#include <unistd.h>

namespace paceline::os::spill_test {
namespace {

constexpr std::size_t kPiece = std::size_t{1} << 20U;
constexpr std::size_t kPieces = 96;

std::size_t resident_bytes() {
  std::size_t pages = 0;
  std::ifstream("/proc/self/statm") >> pages >> pages;
  return pages * static_cast<std::size_t>(sysconf(_SC_PAGESIZE));
}

Payload numbered_pieces(std::unique_ptr<Draft> draft = make_spilling_draft(".", kPieces* kPiece)) {
  std::vector<std::byte> piece(kPiece);
  for (std::size_t i = 0; i < kPieces; ++i) {
    std::memset(piece.data(), static_cast<int>(i), kPiece);
    draft->append(piece);
  }
  return draft->finish();
}

// Returns the most memory that the process had meanwhile.
std::size_t check_pieces(const Payload& payload) {
  std::size_t max_resident = 0;
  std::size_t index = 0;
  std::vector<std::byte> expected(kPiece);
  read_in_slices(payload, [&](std::span<const std::byte> bytes) {
    std::memset(expected.data(), static_cast<int>(index++), kPiece);
    EXPECT_EQ(std::memcmp(bytes.data(), expected.data(), kPiece), 0);
    max_resident = std::max(max_resident, resident_bytes());
  });
  EXPECT_EQ(index, kPieces);
  return max_resident;
}

TEST(Spill, ALargePayloadStaysOutOfMemoryWhileItIsWrittenAndRead) {
  const std::size_t before = resident_bytes();
  EXPECT_LT(check_pieces(numbered_pieces()), before + kPieces * kPiece / 2);
}

TEST(Spill, AWriteThatFailsLosesNothing) {
  rlimit usual{};
  getrlimit(RLIMIT_FSIZE, &usual);
  const rlimit small{5 * kPiece + 123, usual.rlim_max};
  const auto handler = std::signal(SIGXFSZ, SIG_IGN);
  setrlimit(RLIMIT_FSIZE, &small);
  const Payload payload = numbered_pieces();
  setrlimit(RLIMIT_FSIZE, &usual);
  std::signal(SIGXFSZ, handler);
  check_pieces(payload);
}

TEST(Spill, ADraftLeavesTheMemoryOnlyWhenThatRunsShort) {
  const std::size_t size = kPieces * kPiece;
  const std::size_t half = resident_bytes() + size / 2;
  std::uint64_t free = 8 * size;
  const auto plenty = [free] { return Memory{free, free}; };
  const auto shrinking = [&] { return Memory{std::exchange(free, size), 8 * size}; };
  const Payload spilled = numbered_pieces(make_large_draft(".", size, shrinking));
  EXPECT_LT(check_pieces(spilled), half);
  EXPECT_GT(check_pieces(numbered_pieces(make_large_draft(".", size, plenty))), half);
}

}  // namespace
}  // namespace paceline::os::spill_test
