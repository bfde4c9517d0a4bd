#include "paceline/runtime/host/view.h"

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

TEST(ViewTest, EachWorkerExpectsALinkToTheLeaderAndToEachServer) {
  cluster::ClusterMap map{.hosts = {{}, {.id = 1, .offer = {.workers = 2}}, {.id = 2}},
                          .shards = {0, 2}};
  const auto links_of = [&](HostId self) {
    View view{.map = std::make_shared<const cluster::ClusterMap>(map)};
    view.self = self;
    return view.routes().expected_links;
  };
  EXPECT_EQ(links_of(1), (std::vector<HostId>{0, 0, 2, 0, 0, 2}));
  EXPECT_TRUE(links_of(2).empty());
  map.engine = core::Engine::Lockstep;
  EXPECT_EQ(links_of(1), (std::vector<HostId>{0, 0}));
}

}  // namespace view_test
}  // namespace paceline::runtime
