#include "paceline/launch/job_folder.h"

#include <gtest/gtest.h>

namespace paceline::launch {
namespace job_folder_test {

TEST(JobFolder, OnlyAnotherRunReplacesAHost) {
  EXPECT_FALSE(is_replaced("b", "b"));
  EXPECT_TRUE(is_replaced("b", "c"));
  EXPECT_TRUE(is_replaced("b", "a")) << "the names come from different clocks";
  EXPECT_TRUE(is_replaced("", "a")) << "another host has begun the first run sooner";
  EXPECT_FALSE(is_replaced("b", "")) << "a failed disk must not end the training";
  EXPECT_FALSE(is_replaced(std::nullopt, "a")) << "this host may still join";
}

}  // namespace job_folder_test
}  // namespace paceline::launch
