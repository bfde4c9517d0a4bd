#include "paceline/launch/console/screen.h"

#include <string>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

// tests/e2e/test_terminal.py checks what a terminal makes of these bytes.
namespace paceline::launch {
namespace screen_test {

using ::testing::AllOf;
using ::testing::EndsWith;
using ::testing::HasSubstr;
using ::testing::StartsWith;

const std::vector<std::string> kBlock = {"the block"};

TEST(Screen, NothingInterruptsASequenceOrACharacter) {
  for (const std::string whole : {"\033[31m", "\033]0;title\a", "é", "€"}) {
    for (std::size_t cut = whole[0] == '\033' ? 2 : 1; cut < whole.size(); ++cut) {
      Screen screen;
      EXPECT_THAT(screen.update("a line", kBlock), HasSubstr("the block"));
      EXPECT_THAT(screen.update(whole.substr(0, cut), kBlock), EndsWith(whole.substr(0, cut)));
      EXPECT_EQ(screen.update(as_notice("a notice"), kBlock), "");
      EXPECT_THAT(
          screen.update(whole.substr(cut), kBlock),
          AllOf(StartsWith(whole.substr(cut)), HasSubstr("a notice"), HasSubstr("the block")));
    }
  }
}

TEST(Screen, AWaitingNoticeTakesTheFirstGapInAWrite) {
  Screen screen;
  screen.update("\033[3" + as_notice("a notice"), kBlock);
  EXPECT_EQ(screen.update("1m\xc3", kBlock), "1ma notice\n\xc3");
}

}  // namespace screen_test
}  // namespace paceline::launch
