#include "paceline/store/rescue_folder.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include "paceline/base/text.h"

namespace paceline::store::rescue_folder_test {

namespace fs = std::filesystem;

class RescueFolderTest : public ::testing::Test {
 protected:
  RescueFolderTest() { fs::create_directories(run_.path); }
  ~RescueFolderTest() override { fs::remove_all(place_); }

  static RunFolder configured(RunFolder folder, std::uint64_t samples) {
    EXPECT_TRUE(write_file(folder.config(), cat("[train]\nsamples = ", samples)));
    return folder;
  }

  fs::path place_ = fs::path(::testing::TempDir()) / cat("rescue-", ::getpid());
  RunFolder run_{place_ / "runs/first"};
};

TEST_F(RescueFolderTest, ARunFindsOnlyTheFolderWithItsNameAndItsConfiguration) {
  configured(run_, 100);
  const RunFolder own = configured(make_rescue_folder(place_, run_).value(), 100);
  configured(make_rescue_folder(place_, run_).value(), 200);
  configured(make_rescue_folder(place_, {place_ / "runs/first.2"}).value(), 100);
  fs::create_symlink(run_.config(), make_rescue_folder(place_, run_).value().config());

  std::vector<fs::path> found;
  for (const RunFolder& each : with_rescue_folders({run_}, std::vector{place_ / "none", place_}))
    found.push_back(each.path);
  EXPECT_THAT(found, ::testing::ElementsAre(run_.path, own.path));
}

}  // namespace paceline::store::rescue_folder_test
