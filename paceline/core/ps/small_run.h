#pragma once

#include <cmath>
#include <deque>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/core/ps/push/model_trainer.h"
#include "paceline/core/ps/server/server.h"
#include "paceline/core/ps/shards.h"
#include "paceline/core/ps/worker/worker.h"
#include "paceline/core/testing.h"

// For tests only: real workers and servers, with a coordinator of a few lines that runs one
// superstep after the other.
namespace paceline::core::testing {

using namespace ps;

// Pulls each parameter to the mean of the samples' own values. A buffer is a running mean of them,
// and for frozen tensors it says nonsense that nobody may apply.
class PullSource final : public GradientSource {
 public:
  explicit PullSource(std::vector<Tensor> tensors) : tensors_(std::move(tensors)) {}

  std::uint64_t parameter_count() const override {
    std::uint64_t count = 0;
    for (const Tensor& tensor : tensors_) count += tensor.size();
    return count;
  }
  std::vector<Tensor> tensors() const override { return tensors_; }
  void initial_parameters(std::span<float> parameters) override {
    std::ranges::fill(parameters, 1.0F);
  }
  Result<GradientResult> gradient(const GradientTask& task) override {
    seeds.insert(task.seed);
    if (breaks_at.contains(task.samples.front())) return fail(Code::InvalidArgument, "it broke");
    std::uint64_t at = 0;  // in the flat vector
    std::uint64_t end = 0;
    auto tensor = tensors_.begin();
    for (std::size_t s = 0; s < task.gradient.size(); ++s) {
      for (std::size_t i = 0; i < task.gradient[s].size(); ++i, ++at) {
        while (at == end) end += (tensor++)->size();
        double mean = 0;
        for (const std::uint64_t sample : task.samples) mean += value_of(sample, at);
        mean /= static_cast<double>(task.samples.size());
        const double w = static_cast<double>(task.parameters[s][i]);
        const TensorKind kind = (tensor - 1)->kind;
        const double rate = kind == TensorKind::Buffer ? 0.1 : 1;
        task.gradient[s][i] =
            kind == TensorKind::Frozen ? 7 : static_cast<float>(rate * (w - mean));
      }
    }
    if (is_infinite_at.contains(task.samples.front())) task.gradient[0][0] = INFINITY;
    if (is_huge_at.contains(task.samples.front())) task.gradient[0][0] = 3e38F;
    return GradientResult{.loss = 1};
  }

  std::set<std::uint64_t> seeds;           // of all batches so far
  std::set<std::uint64_t> breaks_at;       // batches that begin with these samples
  std::set<std::uint64_t> is_infinite_at;  // the same
  std::set<std::uint64_t> is_huge_at;      // the same; but finite

 private:
  // Of rank 2, where the tensor is a matrix of 16 columns.
  static double value_of(std::uint64_t sample, std::uint64_t at) {
    const double row = static_cast<double>(at / 16 % 20);
    const double column = static_cast<double>(at % 16);
    const double x = static_cast<double>(sample % 17) / 17;
    return std::sin(row + 1) * std::cos(column * 0.7) * x +
           std::cos(row) * std::sin(column) * x * x;
  }

  std::vector<Tensor> tensors_;
};

class SmallRun {
 public:
  struct Options {
    std::uint32_t workers = 1;
    std::uint32_t servers = 1;
    protocol::OptimizerConfig optimizer{.name = "sgd", .beta1 = 0.9, .beta2 = 0.999, .eps = 1e-8};
    std::string code;  // else plain gradients
    const CodeLibrary* codes = nullptr;
    std::uint64_t lost_of = 0;  // messages for each lost one; 0: none is lost
  };

  SmallRun(PullSource& source, Options options) : source_(source), options_(std::move(options)) {
    const auto tensors = source.tensors();
    const protocol::Coding coding{options_.code, options_.code.empty() ? 0 : options_.workers, 5};
    const auto cuts = options_.code.starts_with("lowrank")
                          ? cut_between(tensors, options_.servers)
                          : cut_anywhere(source.parameter_count(), options_.servers);
    protocol::Welcome welcome{.attempt = 1, .seed = 3, .coding = coding};
    for (std::uint32_t s = 0; s < options_.servers; ++s) {
      servers.push_back(std::make_unique<Server>(
          ServerOptions{.index = s, .coordinator = "c", .codes = options_.codes}, pool_));
      protocol::Configure configure{.optimizer_configs = {options_.optimizer}};
      configure.begin = cuts[s];
      configure.count = cuts[s + 1] - cuts[s];
      configure.parts = parts_in(tensors, cuts[s], cuts[s + 1]);
      configure.coding = coding;
      configure.initialiser = WorkerId{0};
      configure.tensors = tensors_in(tensors, cuts[s], cuts[s + 1]);
      welcome.shards.push_back({s, std::to_string(s), configure.begin, configure.count});
      feed(server_node(s), Started{});
      feed(server_node(s), PeerUp{kCoordinator});
      send(server_node(s), configure);
    }
    for (std::uint32_t w = 0; w < options_.workers; ++w) {
      workers.push_back(std::make_unique<Worker>(
          WorkerOptions{.id = {w},
                        .coordinator = "c",
                        .trainer = {.tensors = tensors, .dataset_size = 1000},
                        .codes = options_.codes},
          pool_));
      feed(worker_node({w}), Started{});
      feed(worker_node({w}), PeerUp{kCoordinator});
      welcome.incarnation = w + 1;
      welcome.initialise = w == 0;
      send(worker_node({w}), welcome);
      deliver_all();
      for (std::uint32_t s = 0; s < options_.servers; ++s)
        feed(worker_node({w}), PeerUp{server_node(s)});
      deliver_all();
    }
    messages = 0;
  }

  // Worker w computes the next sizes[w] samples. Under a code these are the partitions, and
  // somebody may be absent.
  void superstep(const std::vector<std::uint64_t>& sizes,
                 std::optional<std::uint32_t> absent = {}) {
    protocol::Update update{.lr = 0.5F, .share = 1};
    for (const std::uint64_t size : sizes) {
      update.weight += size;
      update.largest = std::max(update.largest, size);
    }
    leases_.clear();
    std::uint64_t begin = begin_;
    for (std::uint32_t w = 0; w < options_.workers; ++w) {
      const bool is_coded = !options_.code.empty();
      const protocol::Range range{is_coded ? begin_ : begin, is_coded ? update.weight : sizes[w]};
      const std::uint32_t partitions = is_coded ? static_cast<std::uint32_t>(sizes.size()) : 1;
      // Each step has its own part of the stream, so the worker skips what it has not used.
      const protocol::Lease lease{
          w + 1, step_, sizes[is_coded ? 0 : w], partitions, {step_ << 20U, {range}}};
      begin += range.count;
      leases_.push_back(lease);
      const PushId push{{w}, w + 1, step_};
      if (w == absent) {
        send(worker_node({w}), protocol::Dropped{push, true});
        continue;
      }
      next_.recipients.push_back({worker_node({w}), w + 1, step_});
      update.pushes.push_back(push);
    }
    begin_ += update.weight;
    for (std::uint32_t w = 0; w < options_.workers; ++w) send(worker_node({w}), leases_[w]);
    decide();
    run_until([&] {
      return std::ranges::all_of(update.pushes, [&](const PushId& push) {
        return held_[push].size() == options_.servers;
      });
    });
    if (options_.code.empty()) {  // what failed weighs nothing
      update.weight = update.largest = 0;
      for (const PushId& push : update.pushes) {
        update.weight += update.weights.emplace_back(samples[push]);
        update.largest = std::max(update.largest, samples[push]);
      }
    }
    next_.updates.push_back(std::move(update));
    ++step_;
  }

  // All that was pushed is applied.
  std::vector<float> parameters() {
    if (!next_.updates.empty()) decide();
    run_until([&] {
      return std::ranges::all_of(servers, [&](const auto& s) { return s->decided() == number_; });
    });
    for (const Stop& stop : stops) ADD_FAILURE() << stop.why;
    std::vector<float> all;
    for (const auto& server : servers) {
      all.insert(all.end(), server->parameters().begin(), server->parameters().end());
    }
    return all;
  }

  std::vector<std::unique_ptr<Server>> servers;
  std::vector<std::unique_ptr<Worker>> workers;
  std::map<PushId, std::uint64_t> samples;  // that servers reported
  std::vector<protocol::Progress> progress;
  std::vector<Stop> stops;
  std::uint64_t messages = 0;

 private:
  struct Message {
    NodeId to;
    Received what;
  };

  void send(NodeId to, protocol::Message message) {
    ++messages;
    queue_.push_back({to, {kCoordinator, std::move(message), nullptr}});
  }

  void decide() {
    next_.number = ++number_;
    sent_.push_back(std::exchange(next_, {}));
    for (std::uint32_t s = 0; s < options_.servers; ++s) send(server_node(s), sent_.back());
  }

  void feed(NodeId node, const Input& input) {
    Outputs outputs = node.role == Role::Server ? servers[node.index]->step(now_, input)
                                                : workers[node.index]->step(now_, input);
    for (Output& output : outputs) {
      if (auto* send = std::get_if<Send>(&output)) {
        ++messages;
        queue_.push_back({send->to, {node, send->message, send->payload}});
      } else if (const auto* compute = std::get_if<Compute>(&output)) {
        feed(node, carry_out(*compute, trainer_, std::atomic<bool>(false)));
      } else if (const auto* more = std::get_if<ComputeMore>(&output)) {
        feed(node, carry_out(*more));
      } else if (const auto* decode = std::get_if<Decode>(&output)) {
        decode->run();
        feed(node, TimerFired{TimerId::Wake});
      } else if (const auto* initial = std::get_if<MakeInitial>(&output)) {
        for (const auto& shard : initial->parameters) source_.initial_parameters(floats(shard));
      } else if (const auto* stop = std::get_if<Stop>(&output)) {
        stops.push_back(*stop);
      }
    }
  }

  void take(const Received& received) {
    if (const auto* held = std::get_if<protocol::Held>(&received.message)) {
      held_[held->push].insert(received.from.index);
      samples[held->push] = held->samples;
    } else if (const auto* made = std::get_if<protocol::Progress>(&received.message)) {
      progress.push_back(*made);
    } else if (const auto* ask = std::get_if<protocol::Ask>(&received.message)) {
      if (ask->step == step_) send(received.from, leases_[received.from.index]);
    }
  }

  void deliver_all() {
    while (!queue_.empty()) {
      const Message message = std::move(queue_.front());
      queue_.pop_front();
      if (number_ > 0 && options_.lost_of > 0 && rng_.chance(1, options_.lost_of)) continue;
      if (message.to == kCoordinator) {
        take(message.what);
      } else {
        feed(message.to, message.what);
      }
    }
  }

  void run_until(const auto& is_done) {
    deliver_all();
    for (int tick = 0; !is_done() && stops.empty(); ++tick) {
      ASSERT_LT(tick, 1000) << "nothing moves any more";
      now_ += milliseconds(500);
      for (std::uint32_t s = 0; s < options_.servers; ++s) {
        send(server_node(s), protocol::Ping{});
        for (const protocol::Decide& decide : sent_) {
          if (decide.number > servers[s]->decided()) send(server_node(s), decide);
        }
        feed(server_node(s), TimerFired{TimerId::Tick});
      }
      for (std::uint32_t w = 0; w < options_.workers; ++w) {
        send(worker_node({w}), protocol::Ping{});
        feed(worker_node({w}), TimerFired{TimerId::Tick});
      }
      deliver_all();
    }
  }

  PullSource& source_;
  ModelTrainer trainer_{source_, 1000};  // Gradients leave no state in it, so all workers share it.
  Options options_;
  HeapPool pool_;
  Rng rng_{1};
  Time now_{};
  std::deque<Message> queue_;
  Step step_ = 0;
  std::uint64_t begin_ = 0;
  std::uint64_t number_ = 0;
  std::vector<protocol::Lease> leases_;  // of this superstep
  protocol::Decide next_;
  std::vector<protocol::Decide> sent_;
  std::map<PushId, std::set<std::uint32_t>> held_;
};

}  // namespace paceline::core::testing
