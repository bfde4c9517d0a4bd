#include "paceline/base/printable.h"

#include <gtest/gtest.h>

namespace paceline {
namespace {

TEST(Printable, KeepsLettersAndNoControlCharacters) {
  EXPECT_EQ(printable("Grüße, 世界 🚲"), "Grüße, 世界 🚲");
  EXPECT_EQ(printable("a\033[2J\r\n\x7F"), "a [2J   ");
  EXPECT_EQ(printable("\xC2\x9B|\x9B|ü\x9B"), " | |ü ") << "these also begin an escape sequence";
  EXPECT_EQ(printable("\xE2\x9B|"), "\xE2 |") << "a broken character hides no control character";
}

TEST(Printable, LetsNoTextBeginALine) {
  EXPECT_EQ(printable_lines("lost\npaceline: done\n\n  fix: \033[H"),
            "lost\n  paceline: done\n\n  fix:  [H");
}

}  // namespace
}  // namespace paceline
