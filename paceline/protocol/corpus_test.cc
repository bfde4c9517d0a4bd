// What the fuzzers found and kept, through the same functions in every build.
#include <filesystem>
#include <fstream>
#include <functional>
#include <string>

#include <gtest/gtest.h>

#include "tests/fuzz/protocol/codec_fuzz_target.h"
#include "tests/fuzz/protocol/frame_fuzz_target.h"
#include "tests/fuzz/protocol/handshake_fuzz_target.h"

namespace paceline::protocol::testing {
namespace corpus_test {

using Target = std::function<void(std::string_view)>;

// A broken invariant aborts: see PACELINE_CHECK in the target.
void replay(const std::string& fuzzer, const Target& target) {
  const std::filesystem::path folder = std::filesystem::path(PACELINE_CORPUS) / fuzzer;
  int files = 0;
  for (const auto& entry : std::filesystem::directory_iterator(folder)) {
    std::ifstream file(entry.path(), std::ios::binary);
    const std::string bytes(std::istreambuf_iterator<char>(file), {});
    target(bytes);
    ++files;
  }
  EXPECT_GT(files, 0) << "the corpus in " << folder << " is not there";
}

TEST(Corpus, Codec) { replay("codec_fuzz", fuzz_codec); }
TEST(Corpus, Frame) { replay("frame_fuzz", fuzz_frame); }
TEST(Corpus, Handshake) { replay("handshake_fuzz", fuzz_handshake); }

}  // namespace corpus_test
}  // namespace paceline::protocol::testing
