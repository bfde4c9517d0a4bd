#include "paceline/runtime/child/driver.h"

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <future>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <nlohmann/json.hpp>
#include <unistd.h>

#include "paceline/base/hash.h"
#include "paceline/base/mutex.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/core/sample_order.h"
#include "paceline/net/pool.h"
#include "paceline/optim/mean.h"
#include "paceline/optim/shard_optimizer.h"
#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/parameter_server/decision_json.h"
#include "paceline/parameter_server/push/model_trainer.h"
#include "paceline/parameter_server/server/server.h"
#include "paceline/parameter_server/worker/evaluator.h"
#include "paceline/parameter_server/worker/worker.h"
#include "paceline/sync/registry.h"
#include "tests/fixtures/net/test_node.h"

// Whole runs in one process: each role on a loop and a thread of its own, over Unix sockets. What
// they compute is a least-squares fit, so that no LibTorch is needed.
namespace paceline::runtime {
namespace driver_test {

namespace fs = std::filesystem;
using ::testing::Each;
using ::testing::HasSubstr;

constexpr std::size_t kParameters = 33;  // not a multiple of the servers
constexpr std::size_t kSamples = 120;
constexpr auto kLong = std::chrono::seconds(120);  // far above what a run takes

struct Problem {
  std::vector<std::vector<float>> x;
  std::vector<float> y;
  std::vector<float> truth;

  Problem() : truth(kParameters) {
    Rng rng(7);
    for (float& value : truth) value = static_cast<float>(rng.unit()) - 0.5F;
    for (std::size_t i = 0; i < kSamples; ++i) {
      auto& row = x.emplace_back(kParameters);
      float sum = 0;
      for (std::size_t p = 0; p < kParameters; ++p) {
        row[p] = static_cast<float>(rng.unit()) - 0.5F;
        sum += row[p] * truth[p];
      }
      y.push_back(sum);
    }
  }
};
const Problem& problem() {
  static const Problem instance;
  return instance;
}

template <typename T>
std::vector<T> flat_of(const std::vector<std::span<T>>& shards) {
  std::vector<T> flat;
  for (const auto shard : shards) flat.insert(flat.end(), shard.begin(), shard.end());
  return flat;
}

// `latch`: each gradient waits for it, if there is one.
class Fit final : public core::GradientSource {
 public:
  explicit Fit(std::shared_future<void> latch = {}) : latch_(std::move(latch)) {}
  std::uint64_t parameter_count() const override { return kParameters; }
  void initial_parameters(std::span<float> parameters) override {
    for (std::size_t p = 0; p < parameters.size(); ++p)
      parameters[p] = static_cast<float>(p) * 0.01F;
  }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    if (latch_.valid()) latch_.wait();
    std::vector<float> w;
    for (const auto shard : task.parameters) w.insert(w.end(), shard.begin(), shard.end());
    if (w.size() != kParameters) return fail(Code::InvalidArgument, "wrong size");
    std::vector<float> gradient(kParameters, 0);
    const auto n = static_cast<float>(task.samples.size());
    float loss = 0;
    for (const std::uint64_t i : task.samples) {
      const auto& row = problem().x[i];
      float error = -problem().y[i];
      for (std::size_t p = 0; p < kParameters; ++p) error += row[p] * w[p];
      loss += error * error / n;
      for (std::size_t p = 0; p < kParameters; ++p) gradient[p] += 2 * error * row[p] / n;
    }
    std::size_t at = 0;
    for (const auto shard : task.gradient) {
      for (float& value : shard) value = gradient[at++];
    }
    return core::GradientResult{loss};
  }

  parameter_server::ModelTrainer trainer{*this, kSamples};

 private:
  std::shared_future<void> latch_;
};

class Distance final : public core::Evaluation {
 public:
  std::uint64_t parameter_count() const override { return kParameters; }
  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    double distance = 0;
    for (std::size_t p = 0; p < kParameters; ++p) {
      const double d = static_cast<double>(parameters[p] - problem().truth[p]);
      distance += d * d;
    }
    return core::EvaluationResult{1 / (1 + distance), distance};
  }
};

fs::path temporary_folder() {
  std::string name = "/tmp/paceline-test-XXXXXX";
  if (mkdtemp(name.data()) == nullptr) std::abort();
  return name;
}

// One role on its own thread.
class Live {
 public:
  Live(NodeId self, Effects effects) : self_(self) {
    effects.log = [this](const core::Log& log) {
      {
        const MutexLock lock(mutex_);
        log_ += log.text + "\n";
      }
      logged_.notify_all();
    };
    net::TransportOptions options{.self = self, .job = "job", .secret = {}};
    driver_.emplace(loop_, options, pool_, std::move(effects));
  }
  ~Live() {
    if (thread_.joinable()) thread_.join();
  }
  Live(const Live&) = delete;
  Live& operator=(const Live&) = delete;

  std::string listen(const fs::path& folder) {
    const auto address = driver_->listen(cat("unix:", (folder / to_string(self_)).string()));
    EXPECT_TRUE(address);
    return address.value_or("");
  }
  template <typename Role>
  void start(std::unique_ptr<Role> role) {
    auto promise = std::make_shared<std::promise<core::Stop>>();
    stopped_ = promise->get_future();
    std::shared_ptr<Role> shared = std::move(role);
    role_ = shared;
    thread_ = std::thread([this, promise, shared] {
      promise->set_value(driver_->run(
          [&](Time now, const core::Input& input) { return shared->step(now, input); }));
    });
  }
  core::Stop stop() {
    if (stopped_.wait_for(kLong) != std::future_status::ready) {
      ADD_FAILURE() << to_string(self_) << " does not end; its log:\n" << log();
      std::abort();
    }
    return stopped_.get();
  }
  std::string log() {
    const MutexLock lock(mutex_);
    return log_;
  }
  void wait_for_log(const std::string& text) {
    const auto until = std::chrono::steady_clock::now() + kLong;
    const MutexLock lock(mutex_);
    while (log_.find(text) == std::string::npos) {
      ASSERT_NE(logged_.wait_until(mutex_, until), std::cv_status::timeout) << log_;
    }
  }
  // As kill -9 would: it says nothing to anybody.
  void vanish() {
    loop_.stop();
    stop();
    thread_.join();
    driver_.reset();
  }
  Driver& driver() { return *driver_; }
  net::Pool& pool() { return pool_; }

 private:
  NodeId self_;
  Mutex mutex_;
  Condition logged_;
  std::string log_ PACELINE_GUARDED_BY(mutex_);
  net::Pool pool_;
  net::EventLoop loop_;
  std::optional<Driver> driver_;
  std::shared_ptr<void> role_;
  std::shared_future<core::Stop> stopped_;
  std::thread thread_;
};

struct RunOptions {
  std::string policy = "bsp";
  std::uint32_t workers = 3;
  std::uint32_t servers = 2;
  std::uint64_t samples = 600;
  std::string decisions_file;  // empty: in the folder
  std::shared_future<void> latch;
  bool evaluator = true;
};

class Cluster {
 public:
  explicit Cluster(const RunOptions& options) : options_(options), folder_(temporary_folder()) {
    const std::string decisions = options.decisions_file.empty()
                                      ? (folder_ / "decisions.jsonl").string()
                                      : options.decisions_file;
    recorder_.emplace(decisions, (folder_ / "metrics.jsonl").string());
    parameter_server::CoordinatorOptions wanted;
    wanted.workers = options.workers;
    wanted.servers = options.servers;
    wanted.evaluation.enabled = options.evaluator;
    wanted.samples = options.samples;
    wanted.batch_size = 4;
    wanted.lr = 0.1;
    wanted.evaluation.every_samples = 200;
    coordinator_ = std::make_unique<Live>(kCoordinator, Effects{.recorder = &*recorder_});
    auto role =
        std::make_unique<parameter_server::Coordinator>(wanted, *sync::make_policy(options.policy));
    stats_of_ = role.get();
    address_ = coordinator_->listen(folder_);
    coordinator_->start(std::move(role));
    for (std::uint32_t s = 0; s < options.servers; ++s) start_server(s);
    for (std::uint32_t w = 0; w < options.workers; ++w) start_worker(w);
    if (options.evaluator) start_evaluator();
  }
  ~Cluster() {
    servers_.clear();
    workers_.clear();
    // An evaluator that has not joined by the end never hears of it. In a run, its agent stops it.
    if (evaluator_) evaluator_->driver().post(core::StopRequested{ExitCode::Ok, "the test ends"});
    evaluator_.reset();
    coordinator_.reset();
    fs::remove_all(folder_);
  }
  Cluster(const Cluster&) = delete;
  Cluster& operator=(const Cluster&) = delete;

  core::Stop end() { return coordinator_->stop(); }
  const core::RunStats& stats() const { return stats_of_->stats(); }  // after end()
  Live& coordinator() { return *coordinator_; }
  Live& server(std::size_t s) { return *servers_[s]; }
  Live& worker(std::size_t w) { return *workers_[w]; }
  Live& evaluator() { return *evaluator_; }

  std::vector<std::string> lines(const std::string& name) const {
    std::ifstream file(folder_ / name);
    std::vector<std::string> lines;
    for (std::string line; std::getline(file, line);) lines.push_back(line);
    return lines;
  }
  std::string text(const std::string& name) const {
    std::string text;
    for (const auto& line : lines(name)) text += line + "\n";
    return text;
  }

 private:
  void start_server(std::uint32_t s) {
    auto& live = servers_.emplace_back(std::make_unique<Live>(server_node(s), Effects{}));
    const std::string address = live->listen(folder_);
    parameter_server::ServerOptions options{
        .index = s, .coordinator = address_, .address = address, .process_id = s + 1};
    live->start(std::make_unique<parameter_server::Server>(options, live->pool()));
  }
  void start_worker(std::uint32_t w) {
    sources_.push_back(std::make_unique<Fit>(options_.latch));
    auto& live = workers_.emplace_back(
        std::make_unique<Live>(worker_node({w}), Effects{.trainer = &sources_.back()->trainer}));
    parameter_server::WorkerOptions options{.id = {w},
                                            .coordinator = address_,
                                            .process_id = w + 1,
                                            .trainer = sources_.back()->trainer.info()};
    live->start(std::make_unique<parameter_server::Worker>(options, live->pool()));
  }
  void start_evaluator() {
    evaluator_ = std::make_unique<Live>(kEvaluator, Effects{.evaluation = &distance_});
    parameter_server::EvaluatorOptions options{.coordinator = address_,
                                               .parameter_count = kParameters};
    evaluator_->start(std::make_unique<parameter_server::Evaluator>(options));
  }

  RunOptions options_;
  fs::path folder_;
  std::string address_;
  std::optional<Recorder> recorder_;
  Distance distance_;
  std::vector<std::unique_ptr<Fit>> sources_;
  std::unique_ptr<Live> coordinator_;
  std::vector<std::unique_ptr<Live>> servers_;
  std::vector<std::unique_ptr<Live>> workers_;
  std::unique_ptr<Live> evaluator_;
  const parameter_server::Coordinator* stats_of_ = nullptr;
};

class EveryPolicy : public ::testing::TestWithParam<std::string> {};

TEST_P(EveryPolicy, ARunAppliesItsBudgetAndEverybodyGoesHome) {
  Cluster run({.policy = GetParam()});
  EXPECT_EQ(run.end().exit_code, ExitCode::Ok) << run.coordinator().log();
  for (std::size_t w = 0; w < 3; ++w) EXPECT_EQ(run.worker(w).stop().exit_code, ExitCode::Ok);
  for (std::size_t s = 0; s < 2; ++s) EXPECT_EQ(run.server(s).stop().exit_code, ExitCode::Ok);
  EXPECT_EQ(run.evaluator().stop().exit_code, ExitCode::Ok);
  const core::RunStats& stats = run.stats();
  EXPECT_EQ(stats.samples.applied, 600U);
  EXPECT_EQ(stats.pushes.applied, 150U);
  EXPECT_EQ(stats.model.sha256.size(), 64U);
  EXPECT_TRUE(stats.failures.empty());
  EXPECT_GT(stats.train_loss, 0);
  ASSERT_FALSE(stats.evaluations.empty());
  std::vector<float> first(kParameters);
  Fit().initial_parameters(first);
  EXPECT_GT(stats.evaluations.back().accuracy, Distance().evaluate(first)->accuracy);
}

INSTANTIATE_TEST_SUITE_P(Sync, EveryPolicy,
                         ::testing::Values("bsp", "asp", "ssp:3", "dssp:3-15", "dssp_literal:3-15",
                                           "elastic_bsp:15"));

// The parameters that one thread gets which sums the same batches in rank order.
std::string serial_sha256(const RunOptions& options) {
  Fit source;
  std::vector<float> parameters(kParameters);
  source.initial_parameters(parameters);
  const OptimizerConfig sgd;
  auto optimizer = *optim::ShardOptimizer::make({&sgd, 1}, kParameters, {});
  const core::SampleOrder command(1, kSamples);
  for (std::uint64_t position = 0; position < options.samples;) {
    std::vector<std::vector<float>> gradients(options.workers, std::vector<float>(kParameters));
    std::vector<optim::Weighted> weighted;
    for (std::vector<float>& gradient : gradients) {
      core::GradientTask task{.parameters = {parameters}, .gradient = {gradient}};
      for (int i = 0; i < 4; ++i) task.samples.push_back(command.sample_at(position++));
      EXPECT_TRUE(source.gradient(task));
      weighted.push_back({gradient});
    }
    std::vector<float> mean(kParameters);
    optim::mean_into(mean, weighted, static_cast<float>(options.workers));
    optimizer.begin(0.1F, 1);
    optimizer.move(0, parameters, optim::Mean(mean));
  }
  return sha256_hex(std::as_bytes(std::span(parameters)));
}

TEST(Driver, BspMakesTheVeryBitsOfOneThreadWhateverTheServers) {
  for (const std::uint32_t servers : {1U, 2U, 3U}) {
    const RunOptions options{.servers = servers};
    Cluster run(options);
    ASSERT_EQ(run.end().exit_code, ExitCode::Ok) << run.coordinator().log();
    EXPECT_EQ(run.stats().model.sha256, serial_sha256(options)) << servers << " servers";
  }
}

TEST(Driver, TheRunsFilesAreWholeWhenItEnds) {
  Cluster run({.policy = "elastic_bsp:5"});
  ASSERT_EQ(run.end().exit_code, ExitCode::Ok);
  std::uint64_t applied = 0;
  for (const std::string& line : run.lines("decisions.jsonl")) {
    const auto decision = parameter_server::parse_decision(line);
    ASSERT_TRUE(decision) << line;
    for (const auto& apply : decision->decision.apply) applied += apply.pushes.size();
  }
  EXPECT_EQ(applied, run.stats().pushes.applied);
  EXPECT_FALSE(run.lines("metrics.jsonl").empty());
  for (const std::string& line : run.lines("metrics.jsonl")) {
    EXPECT_TRUE(nlohmann::json::accept(line)) << line;
  }
}

TEST(Driver, AVanishedWorkerIsMissedAndTheOthersFinish) {
  for (const std::string policy : {"bsp", "ssp:3", "elastic_bsp:15"}) {
    std::promise<void> latch;
    Cluster run({.policy = policy, .latch = latch.get_future().share()});
    // All gradients wait at the latch; worker 1 goes before any is done.
    run.coordinator().wait_for_log("training begins");
    std::thread opens([&] { latch.set_value(); });
    run.worker(1).vanish();
    opens.join();
    EXPECT_EQ(run.end().exit_code, ExitCode::Ok) << run.coordinator().log();
    ASSERT_EQ(run.stats().failures.size(), 1U) << policy;
    EXPECT_EQ(run.stats().failures[0].node, worker_node({1}));
    EXPECT_EQ(run.stats().samples.applied, 600U);
  }
}

TEST(Driver, AStopFromOutsideEndsARunInTheMiddle) {
  std::promise<void> latch;
  Cluster run({.latch = latch.get_future().share()});
  run.coordinator().wait_for_log("training begins");
  run.coordinator().driver().post(core::StopRequested{ExitCode::Interrupted, "Ctrl+C"});
  EXPECT_EQ(run.end().exit_code, ExitCode::Interrupted);
  EXPECT_EQ(run.end().why, "Ctrl+C");
  // The workers' loops end although their gradients are still under way.
  for (std::size_t w = 0; w < 3; ++w) {
    EXPECT_EQ(run.worker(w).stop().exit_code, ExitCode::Ok);
    EXPECT_EQ(run.worker(w).stop().run_exit_code, ExitCode::Interrupted);
  }
  latch.set_value();
}

TEST(Driver, ALostServerEndsTheRunAndIsNamed) {
  std::promise<void> latch;
  Cluster run({.latch = latch.get_future().share()});
  run.coordinator().wait_for_log("training begins");
  run.coordinator().driver().post(
      core::ProcessDied{server_node(1), 0, 9, "killed by signal 9 (SIGKILL)"});
  const core::Stop stop = run.end();
  EXPECT_EQ(stop.exit_code, ExitCode::Failed);
  EXPECT_THAT(stop.why, HasSubstr("server 1"));
  latch.set_value();
}

// A gradient of four samples; without parameters it fails.
core::Compute compute_of(Step step, BufferPool& pool) {
  return {.step = step,
          .count = 4,
          .batch = 4,
          .encoder = *parameter_server::make_gradient_encoder({.pool = &pool}, nullptr)};
}

TEST(Driver, NothingReentersAndNothingFollowsAStop) {
  std::promise<void> latch;
  Fit source(latch.get_future().share());
  net::Pool pool;
  net::EventLoop loop;
  std::vector<std::string> seen;
  int depth = 0;
  {
    Driver driver(loop, {.self = worker_node({0}), .job = "job", .secret = {}}, pool,
                  {.trainer = &source.trainer,
                   .log = [&](const core::Log& log) { seen.push_back(log.text); }});
    const core::Stop stop = driver.run([&](Time, const core::Input& input) {
      EXPECT_EQ(depth++, 0);
      core::Outputs outputs;
      if (std::holds_alternative<core::Started>(input)) {
        for (Step step = 0; step < 4; ++step) outputs.emplace_back(compute_of(step, pool));
        outputs.emplace_back(core::Log{core::Level::Info, "last output"});
        latch.set_value();
      } else {
        EXPECT_EQ(std::get<core::GradientComputed>(input).step, 0U);
        seen.push_back("the first answer");
        outputs.emplace_back(core::Stop{ExitCode::BadData, "enough"});
      }
      --depth;
      return outputs;
    });
    EXPECT_EQ(stop.exit_code, ExitCode::BadData);
  }
  EXPECT_THAT(seen, ::testing::ElementsAre("last output", "the first answer"));
}

TEST(Driver, AGradientThatFailsIsToldWithItsReason) {
  Fit source;
  net::Pool pool;
  net::EventLoop loop;
  Driver driver(loop, {.self = worker_node({0}), .job = "job", .secret = {}}, pool,
                {.trainer = &source.trainer, .log = [](const core::Log&) {}});
  const core::Stop stop = driver.run([&](Time, const core::Input& input) {
    core::Outputs outputs;
    if (const auto* computed = std::get_if<core::GradientComputed>(&input)) {
      outputs.emplace_back(core::Stop{ExitCode::Failed, computed->problem});
    } else {
      outputs.emplace_back(compute_of(0, pool));
    }
    return outputs;
  });
  EXPECT_THAT(stop.why, HasSubstr("wrong size"));
}

// A driver with a step of the test's own.
struct Bare {
  explicit Bare(NodeId self)
      : driver(loop, {.self = self, .job = "job", .secret = {}}, pool,
               {.log = [](const core::Log&) {}}) {}
  net::Pool pool;
  net::EventLoop loop;
  Driver driver;
};

TEST(Driver, FiresTimersAndWhatIsToBeDoneAgainAndAgain) {
  Bare bare(kCoordinator);
  int calls = 0;
  bare.driver.every(std::chrono::milliseconds(1), [&] {
    if (++calls == 3) bare.driver.post(core::StopRequested{ExitCode::Ok, "third call"});
  });
  bool fired = false;
  const core::Stop stop = bare.driver.run([&](Time now, const core::Input& input) {
    core::Outputs outputs;
    if (std::holds_alternative<core::Started>(input)) {
      outputs.emplace_back(core::SetTimer{core::TimerId::StepFloor, now});
    } else if (const auto* timer = std::get_if<core::TimerFired>(&input)) {
      EXPECT_EQ(timer->id, core::TimerId::StepFloor);
      fired = true;
    } else {
      outputs.emplace_back(core::Stop{ExitCode::Ok, std::get<core::StopRequested>(input).why});
    }
    return outputs;
  });
  EXPECT_EQ(stop.why, "third call");
  EXPECT_TRUE(fired);
}

TEST(Driver, WhatWasSentBeforeAStopArrives) {
  Bare server(server_node(0));
  const auto address = server.driver.listen(net::testing::unix_address());
  ASSERT_TRUE(address);
  constexpr std::size_t kBytes = 8U << 20U;  // more than a socket takes at once
  std::thread worker_thread([&] {
    Bare worker(worker_node({0}));
    worker.driver.run([&](Time, const core::Input& input) {
      core::Outputs outputs;
      if (std::holds_alternative<core::Started>(input)) {
        outputs.emplace_back(core::Connect{server_node(0), *address});
      } else if (std::holds_alternative<core::PeerUp>(input)) {
        outputs.emplace_back(
            core::Send{server_node(0), protocol::Initialise{}, worker.pool.take(kBytes)});
        outputs.emplace_back(core::Stop{ExitCode::Ok, "sent"});
      }
      return outputs;
    });
  });
  std::size_t received = 0;
  const core::Stop stop = server.driver.run([&](Time, const core::Input& input) {
    if (const auto* message = std::get_if<core::Received>(&input)) {
      received = size_of(message->payload);
      return core::Outputs{core::Stop{ExitCode::Ok, "received"}};
    }
    if (std::holds_alternative<core::PeerDown>(input)) {
      return core::Outputs{core::Stop{ExitCode::Failed, "lost"}};
    }
    return core::Outputs{};
  });
  worker_thread.join();
  EXPECT_EQ(stop.why, "received");
  EXPECT_EQ(received, kBytes);
}

TEST(Driver, AFullDiskDoesNotEndTheRun) {
  Cluster run({.decisions_file = "/dev/full"});
  EXPECT_EQ(run.end().exit_code, ExitCode::Ok);
  EXPECT_EQ(run.stats().samples.applied, 600U);
  EXPECT_THAT(run.coordinator().log(), HasSubstr("cannot write decisions.jsonl any more"));
  EXPECT_FALSE(run.lines("metrics.jsonl").empty()) << "the others are written";
}

// A model of one's own may be larger than a message: nobody knows before the start.
TEST(Driver, AMessageThatNoServerTakesIsNotSentForEver) {
  Bare server(server_node(0));
  const auto address = server.driver.listen(net::testing::unix_address());
  ASSERT_TRUE(address);
  std::thread server_thread([&] {
    server.driver.run([](Time, const core::Input& input) {
      const bool is_over = std::holds_alternative<core::StopRequested>(input);
      return is_over ? core::Outputs{core::Stop{}} : core::Outputs{};
    });
  });
  net::Pool pool;
  net::EventLoop loop;
  Driver worker(
      loop,
      {.self = worker_node({0}), .job = "job", .secret = {}, .limits = {.payload_bytes = 100}},
      pool, {.log = [](const core::Log&) {}});
  int links = 0;
  const core::Stop stop = worker.run([&](Time, const core::Input& input) {
    core::Outputs outputs;
    if (std::holds_alternative<core::Started>(input)) {
      outputs.emplace_back(core::Connect{server_node(0), *address});
    } else if (std::holds_alternative<core::PeerUp>(input)) {
      ++links;
      outputs.emplace_back(core::Send{server_node(0), protocol::Initialise{}, pool.take(200)});
    } else if (const auto* asked = std::get_if<core::StopRequested>(&input)) {
      outputs.emplace_back(core::Stop{asked->exit_code, asked->why});
    }
    return outputs;
  });
  server.driver.post(core::StopRequested{});
  server_thread.join();
  EXPECT_EQ(links, 2);
  EXPECT_EQ(stop.exit_code, ExitCode::Failed);
  EXPECT_THAT(stop.why, HasSubstr("more than the protocol's limits"));
}

// A model is written to a slow disk: meanwhile the role lives on, and the process does not end.
TEST(Driver, TheProcessEndsOnceTheModelIsSaved) {
  for (const bool works : {true, false}) {
    std::promise<void> disk;
    bool saved = false;
    net::Pool pool;
    net::EventLoop loop;
    Driver driver(loop, {.self = kCoordinator, .job = "job", .secret = {}}, pool,
                  {.log = [](const core::Log&) {},
                   .save = [&](const core::Save& save) -> Status {
                     disk.get_future().wait();
                     saved = save.checkpoint.version == 7;
                     return works ? Status{} : fail(Code::Refused, "no space");
                   }});
    const core::Stop stop = driver.run([&](Time now, const core::Input& input) {
      core::Outputs outputs;
      if (std::holds_alternative<core::Started>(input)) {
        outputs.emplace_back(
            core::Save{.when = core::Save::When::Complete, .checkpoint = {.version = 7}});
        outputs.emplace_back(core::SetTimer{core::TimerId::Tick, now});
      } else {
        EXPECT_FALSE(saved);
        outputs.emplace_back(core::Stop{ExitCode::Ok, "done"});
        disk.set_value();
      }
      return outputs;
    });
    EXPECT_TRUE(saved);
    EXPECT_EQ(stop.exit_code, works ? ExitCode::Ok : ExitCode::Refused);
    EXPECT_EQ(stop.why, works ? "done" : "no space");
  }
}

TEST(Driver, ADivergedCheckpointIsNotWritten) {
  net::Pool pool;
  net::EventLoop loop;
  Driver driver(loop, {.self = kCoordinator, .job = "job", .secret = {}}, pool,
                {.log = [](const core::Log&) {},
                 .save = [](const core::Save&) -> Status {
                   ADD_FAILURE() << "it is written";
                   return {};
                 }});
  const MutablePayload weights = pool.take(sizeof(float));
  floats(weights)[0] = HUGE_VALF;
  const core::Stop stop = driver.run([&](Time, const core::Input& input) -> core::Outputs {
    if (const auto* saved = std::get_if<core::Saved>(&input))
      return {core::Stop{saved->has_diverged ? ExitCode::Failed : ExitCode::Ok, saved->problem}};
    return {core::Save{.checkpoint = {.shards = {{1, weights}}, .tensors = {{"w", {1}}}},
                       .needs_check = true}};
  });
  EXPECT_EQ(stop.exit_code, ExitCode::Failed);
  EXPECT_THAT(stop.why, HasSubstr("'w' is NaN or infinite"));
}

}  // namespace driver_test
}  // namespace paceline::runtime
