#include "paceline/runtime/view.h"

#include <gtest/gtest.h>

namespace paceline::runtime {
namespace view_test {

View view_of(std::vector<cluster::Host> hosts) {
  return {.map = std::make_shared<const cluster::ClusterMap>(
              cluster::ClusterMap{.hosts = std::move(hosts)})};
}

TEST(ViewTest, ANoticeNamesTheMachineOfItsSubject) {
  const cluster::Host laptop{.offer = {.name = "laptop", .workers = 1}};
  const View view =
      view_of({laptop, {.id = 1, .offer = {.name = "gpubox", .workers = 2}, .first_worker = 1}});
  EXPECT_EQ(view.with_machine("it is out", core::about(WorkerId{2})), "gpubox: it is out");
  EXPECT_EQ(view.with_machine("it is new", core::about(WorkerId{3})), "it is new");
  EXPECT_EQ(view.with_machine("worker 0 has died", {}), "worker 0 has died");
  EXPECT_EQ(view_of({laptop}).with_machine("it is out", core::about(WorkerId{0})), "it is out");
}

}  // namespace view_test
}  // namespace paceline::runtime
