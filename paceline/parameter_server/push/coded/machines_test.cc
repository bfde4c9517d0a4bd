#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "paceline/sync/registry.h"
#include "tests/fixtures/parameter_server/small_run.h"
#include "tests/fixtures/protocol/message_generator.h"

namespace paceline::parameter_server::coded::machines_test {

using namespace core::testing;

// Runs the real roles with one worker on each machine. The coordinator's machine has rank 3. A step
// takes 250 ms, and messages take no time.
class OpenRun {
 public:
  OpenRun(const std::string& code, const std::vector<std::uint32_t>& ranks,
          std::string policy = "bsp")
      : policy_(std::move(policy)) {
    options_.servers = 2;
    options_.samples = 1'000'000;
    options_.batch_size = 2;
    options_.code = code;
    options_.codes = &library();
    options_.machines = machines_of(ranks);
    start_coordinator();
    for (std::uint32_t s = 0; s < options_.servers; ++s) {
      server_ = std::make_shared<Server>(ServerOptions{.index = s, .codes = &library()}, pool_);
      start(server_node(s), server_);
    }
    change_to(ranks);
  }

  void change_to(const std::vector<std::uint32_t>& ranks) {
    options_.machines = machines_of(ranks);
    std::erase_if(nodes_, [&](const auto& each) {
      return each.first.role == Role::Worker && std::ranges::count(ranks, each.first.index) == 0;
    });
    post(kCoordinator, core::MachinesChanged{options_.machines});
    for (const std::uint32_t rank : ranks) {
      if (nodes_.contains(worker_node({rank}))) continue;
      WorkerOptions options{.id = {rank},
                            .process_id = ++processes_,
                            .trainer = trainer_.info(),
                            .codes = &library(),
                            .step_floor = milliseconds(250)};
      start(worker_node({rank}), std::make_shared<Worker>(std::move(options), pool_));
    }
  }
  void post(NodeId node, core::Input input) { queue_.emplace_back(node, std::move(input)); }

  // Returns how many updates the run makes.
  Version train_for(Duration time) {
    const Version before = stats().version;
    for (const Time end = now_ + time; now_ < end; now_ += milliseconds(250)) {
      for (const auto& [timer, at] : std::map(timers_)) {
        if (at <= now_ && timers_.erase(timer) > 0)
          post(timer.first, core::TimerFired{timer.second});
      }
      for (; !queue_.empty(); queue_.pop_front())
        deliver(queue_.front().first, queue_.front().second);
    }
    return stats().version - before;
  }
  const core::RunStats& stats() const { return coordinator_->stats(); }
  std::vector<std::uint32_t> employed() const {
    std::vector<std::uint32_t> ranks;
    for (std::uint32_t w = 0; w < stats().workers.size(); ++w) {
      using enum core::WorkerStats::State;
      if (stats().workers[w].state != Out && stats().workers[w].state != Idle) ranks.push_back(w);
    }
    return ranks;
  }
  std::vector<float> last_shard() const {
    return {server_->parameters().begin(), server_->parameters().end()};
  }
  std::vector<std::string> stops;

 private:
  static std::vector<core::Machine> machines_of(const std::vector<std::uint32_t>& ranks) {
    std::vector<core::Machine> all;
    for (const std::uint32_t rank : ranks) {
      all.push_back({.first_worker = rank, .workers = 1, .is_local = rank == 3, .id = rank});
    }
    return all;
  }
  template <typename Kind>
  void start(NodeId node, std::shared_ptr<Kind> role) {
    nodes_[node] = [role](Time now, const core::Input& input) { return role->step(now, input); };
    post(node, core::Started{});
  }
  // Like one on another host, a new coordinator has neither statistics nor a checkpoint.
  void start_coordinator() {
    coordinator_ = std::make_shared<Coordinator>(options_, *sync::make_policy(policy_));
    ++options_.history.term;
    start(kCoordinator, coordinator_);
  }
  void link(NodeId one, NodeId other) {
    post(other, core::PeerUp{one});
    post(one, core::PeerUp{other});
  }

  void deliver(NodeId node, const core::Input& input) {
    if (!nodes_.contains(node)) return;
    for (const core::Output& output : nodes_[node](now_, input)) {
      if (const auto* send = std::get_if<core::Send>(&output)) {
        // A worker that the run refuses stays, so that it can go on sending nonsense.
        const auto* expelled = std::get_if<protocol::Expelled>(&send->message);
        if (expelled != nullptr && expelled->incarnation == 0) continue;
        post(send->to, core::Received{node, send->message, send->payload});
      } else if (const auto* connect = std::get_if<core::Connect>(&output)) {
        link(node, connect->node);
      } else if (const auto* timer = std::get_if<core::SetTimer>(&output)) {
        timers_[{node, timer->id}] = timer->at;
      } else if (const auto* compute = std::get_if<core::Compute>(&output)) {
        post(node, carry_out(*compute, trainer_, std::atomic<bool>(false)));
      } else if (const auto* decode = std::get_if<core::Decode>(&output)) {
        decode->run();
        post(node, core::TimerFired{core::TimerId::Wake});
      } else if (const auto* more = std::get_if<core::ComputeMore>(&output)) {
        post(node, carry_out(*more));
      } else if (const auto* initial = std::get_if<core::MakeInitial>(&output)) {
        for (const auto& shard : initial->parameters) source_.initial_parameters(floats(shard));
      } else if (const auto* stop = std::get_if<core::Stop>(&output)) {
        if (stop->successor == core::Successor::Coordinator) return replace_coordinator();
        stops.push_back(stop->why);
      }
    }
  }
  void replace_coordinator() {
    start_coordinator();
    for (const auto& [node, role] : nodes_) {
      if (node == kCoordinator) continue;
      post(node, core::PeerDown{kCoordinator});
      link(node, kCoordinator);
    }
  }

  PullSource source_{{{"a", {20, 16}}, {"b", {20, 16}}}};
  ModelTrainer trainer_{source_, 1000};
  HeapPool pool_;
  std::string policy_;
  CoordinatorOptions options_;
  std::shared_ptr<Coordinator> coordinator_;
  std::shared_ptr<Server> server_;
  std::map<NodeId, std::function<core::Outputs(Time, const core::Input&)>> nodes_;
  std::map<std::pair<NodeId, core::TimerId>, Time> timers_;
  std::deque<std::pair<NodeId, core::Input>> queue_;
  std::uint64_t processes_ = 0;
  Time now_{};
};

TEST(OpenRun, ACodeFollowsTheMachinesAndLosesNoUpdate) {
  using Ranks = std::vector<std::uint32_t>;
  for (const char* code : {"frc:s=1", "lowrank(frc:s=1),rank=auto"}) {
    OpenRun run(code, {3});
    const auto employed_with = [&](const Ranks& ranks) {
      const Version before = run.stats().version;
      run.change_to(ranks);
      run.train_for(seconds(4));
      EXPECT_GT(run.stats().version, before) << code;
      return run.employed();
    };
    EXPECT_EQ(employed_with({3}), (Ranks{3})) << "it trains without redundancy";
    EXPECT_EQ(employed_with({1, 3, 6}), (Ranks{1, 3})) << "this code needs an even number";
    EXPECT_EQ(employed_with({1, 3, 6, 7}), (Ranks{1, 3, 6, 7}));
    EXPECT_EQ(employed_with({1, 3, 7}), (Ranks{1, 3, 7})) << "it tolerates one loss";
    EXPECT_EQ(employed_with({3, 7}), (Ranks{3, 7}));
    EXPECT_THAT(run.stops, ::testing::IsEmpty());
  }
}

TEST(OpenRun, TheRanksOfACodesWorkersDoNotChangeTheResult) {
  for (const char* code : {"ye_abbe:s=1,d=3", "lowrank(ye_abbe:s=1,d=3),rank=auto"}) {
    OpenRun plain(code, {0, 1, 2, 3});
    OpenRun scattered(code, {1, 3, 6, 7});
    EXPECT_GT(plain.train_for(seconds(8)), 5U);
    EXPECT_EQ(scattered.train_for(seconds(8)), plain.stats().version);
    EXPECT_THAT(scattered.last_shard(),
                ::testing::Pointwise(::testing::FloatNear(1e-4F), plain.last_shard()));
  }
}

TEST(OpenRun, NoMessageOfAWorkerEndsTheRun) {
  for (const auto& [code, policy] : {std::pair("", "asp"), {"", "bsp"}, {"frc:s=1", "bsp"}}) {
    protocol::testing::MessageGenerator generator(Rng(1));
    OpenRun run(code, {1, 3}, policy);
    for (int round = 0; round < 20; ++round) {
      run.train_for(seconds(1));
      for (std::uint32_t type = 1; type <= protocol::kTypes; ++type) {
        for (const NodeId to : {kCoordinator, server_node(0), worker_node({3})}) {
          run.post(to, from(worker_node({1}), generator.message(type), payload_of({1, 2})));
        }
      }
    }
    run.change_to({3});
    EXPECT_GT(run.train_for(seconds(4)), 0U);
    EXPECT_THAT(run.stops, ::testing::IsEmpty()) << code << policy;
  }
}

}  // namespace paceline::parameter_server::coded::machines_test
