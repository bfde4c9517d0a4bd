#include "paceline/runtime/view.h"

#include <gtest/gtest.h>

namespace paceline::runtime {
namespace view_test {

View view_of(std::vector<core::agent::Host> hosts) {
  return {.map = std::make_shared<const core::agent::ClusterMap>(
              core::agent::ClusterMap{.hosts = std::move(hosts)})};
}

TEST(ViewTest, ANoticeNamesTheMachineOfEachWorker) {
  const core::agent::Host laptop{.offer = {.name = "laptop", .workers = 1}};
  const View view =
      view_of({laptop, {.id = 1, .offer = {.name = "gpubox", .workers = 2}, .first_worker = 1}});
  EXPECT_EQ(view.with_machines("worker 2 is out: DataLoader worker 0 has died"),
            "worker 2 on gpubox is out: DataLoader worker 0 has died");
  EXPECT_EQ(view.with_machines("still waiting for worker 0, worker 1"),
            "still waiting for worker 0 on laptop, worker 1 on gpubox");
  for (const char* text : {"worker 1 on gpubox hangs", "worker 3 is new", "no worker is left"})
    EXPECT_EQ(view.with_machines(text), text);
  EXPECT_EQ(view_of({laptop}).with_machines("worker 0 is out"), "worker 0 is out");
}

}  // namespace view_test
}  // namespace paceline::runtime
