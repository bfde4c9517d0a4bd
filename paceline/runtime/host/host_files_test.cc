#include "paceline/runtime/host/host_files.h"

#include <cstdlib>
#include <fstream>

#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/store/checkpoint.h"

namespace paceline::runtime::host_files_test {

namespace fs = std::filesystem;

class HostFilesTest : public ::testing::Test {
 protected:
  ~HostFilesTest() override { fs::remove_all(root); }

  std::string pattern = fs::temp_directory_path() / "paceline-XXXXXX";
  const fs::path root = mkdtemp(pattern.data());
};

TEST_F(HostFilesTest, ALogShrinksEvenIfAProgressBarNeverEndsItsLine) {
  for (const char end : {'\n', '\r'}) {
    std::ofstream(root / "log") << "first\n" << std::string(33U << 20U, end) << "last\n";
    HostFiles files({root});
    files.shorten_soon({root / "log"});
    files.flush();
    const std::string text = store::read_file(root / "log").value();
    EXPECT_LT(text.size(), 3U << 20U);
    EXPECT_TRUE(text.starts_with("first\n") && text.ends_with("last\n"));
  }
}

TEST_F(HostFilesTest, AModelThatWasSavedElsewhereCanBeRevoked) {
  const store::RunFolder other{root / "other"};
  fs::create_directories(other.checkpoints());
  for (const char* part : store::kCheckpointParts)
    std::ofstream(other.checkpoints() / cat("final", part)) << "x";
  store::SavedFiles saved;
  saved.model = "final.safetensors";
  saved.elsewhere = other.path;
  HostFiles files({root});
  files.note(saved);
  files.revoke_final();
  EXPECT_EQ(files.look_for_the_model("").saved.model, "last.safetensors");
  EXPECT_TRUE(fs::exists(other.checkpoints() / "last.safetensors"));
}

}  // namespace paceline::runtime::host_files_test
