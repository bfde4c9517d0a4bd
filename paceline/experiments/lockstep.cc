#include "paceline/experiments/lockstep.h"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <map>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/observer/lanes.h"
#include "paceline/optim/shard_optimizer.h"
#include "paceline/parameter_server/push/model_trainer.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/protocol/validate.h"
#include "paceline/sim/lockstep/run.h"
#include "paceline/sim/quadratic.h"
#include "paceline/sync/limits.h"

namespace paceline::experiments {
namespace {

using sim::lockstep::Model;

// An exchange has a message for each pair of hosts.
constexpr std::uint32_t kMaxLockstepWorkers = 64;
// Size of a model that stands in for a larger one. It must be sent in several pieces, as that does.
constexpr double kStandInFloats = 128U << 10U;
constexpr std::size_t kDrainEvery = 1024;  // inputs

sim::lockstep::Workload workload_of(const sim::Scenario& scenario, std::uint32_t batches,
                                    std::uint64_t floats) {
  const parameter_server::CoordinatorOptions& run = scenario.run;
  sim::lockstep::Workload workload{.cluster = scenario,
                                   .run = {.seed = run.seed, .timeouts = run.timeouts}};
  sim::Scenario& cluster = workload.cluster;
  cluster.servers_at_first = false;
  cluster.links.resize(run.workers);
  const sim::NetworkOptions& network = scenario.network;
  bool has_bandwidth = false;
  for (const auto& own : std::exchange(cluster.links, {})) {
    const auto link = own.value_or(sim::LinkOptions{network.latency, network.bytes_per_second,
                                                    network.upload, network.uneven});
    has_bandwidth = has_bandwidth || link.bytes_per_second + link.upload > 0;
    cluster.hosts.push_back({.link = link});
  }
  cluster.start_at.resize(run.workers);
  workload.run.quorum.machines = static_cast<std::uint32_t>(
      std::ranges::count(cluster.start_at, std::ranges::min(cluster.start_at)));
  // The timetable reports each death, and a scaled probe may keep a link busy for minutes.
  workload.run.timeouts.silence = workload.run.recording.metrics_every = scenario.limit;
  workload.run.timeouts.hang = {};
  // A real run replaces a preempted main worker at once, but the timetable names no successor.
  workload.run.awaits_restart = false;

  workload.global_batch = batches * run.batch_size;
  workload.batch_cost = batches;
  workload.steps = std::min((run.samples - 1) / workload.global_batch + 1, protocol::kMaxSteps / 2);
  const double size = scenario.payload_scale * static_cast<double>(scenario.parameter_count);
  const auto wanted =
      static_cast<std::uint64_t>(std::min(size, has_bandwidth ? kStandInFloats : 1024));
  workload.padding = std::max(wanted, floats + 1) - floats;
  cluster.payload_scale = size / static_cast<double>(floats + workload.padding);
  return workload;
}

// Trains and evaluates the source's model, and keeps the figures that the coordinator lacks.
class SourceLearner final : public sim::lockstep::Learner {
 public:
  SourceLearner(const sim::lockstep::Workload& workload, core::GradientSource& source,
                optim::ShardOptimizer optimizer, const sim::SimOptions& options)
      : run_(workload.cluster.run),
        workload_(workload),
        options_(options),
        trainer_(source, workload.cluster.dataset_size),
        optimizer_(std::move(optimizer)),
        part_(source.parameter_count()),
        first_{std::vector<float>(part_.size() + workload_.padding)} {
    source.initial_parameters(std::span(first_.values).first(part_.size()));
    save_optimizer(first_);
  }

  std::vector<Tensor> tensors() const override {
    std::vector<Tensor> all = trainer_.info().tensors;
    all.push_back({.name = "padding", .shape = {workload_.padding}});
    return all;
  }
  Model first_model(std::uint64_t) override { return first_; }

  void gradient(const Model& model, const lockstep::Ranges& parts, bool, bool,
                std::span<float> gradient) override {
    std::ranges::fill(gradient, 0.0F);
    const std::span<const float> parameters(model.values.data(), part_.size());
    const std::span<float> out(part_);
    const std::atomic<bool> never;
    for (const protocol::Range& part : parts) {
      const auto result = trainer_.compute_gradient(
          {.seed = run_.seed, .begin = part.begin, .count = part.count, .cancelled = never},
          {&parameters, 1}, {&out, 1});
      if (!result) {
        error_ = cat("no gradient: ", to_string(result.error()));
        return;
      }
      loss_ += (loss_ == 0 ? 1 : 0.05) * (static_cast<double>(result->loss) - loss_);
      const float share =
          static_cast<float>(part.count) / static_cast<float>(lockstep::count_of(parts));
      for (std::size_t i = 0; i < part_.size(); ++i) gradient[i] += share * part_[i];
    }
  }

  // All replicas share one optimizer, and each brings its own state.
  void update(Model& model, std::span<const float> gradient, double, std::uint64_t step) override {
    const std::span<const float> state(model.optimizer);
    const std::size_t vectors = optimizer_.state_vectors() * part_.size();
    optimizer_.write_state(state.first(vectors), state.subspan(vectors));
    const double done = static_cast<double>(step) / static_cast<double>(workload_.steps);
    optimizer_.begin(static_cast<float>(optim::lr_at(run_.schedule, run_.lr, done)), 1);
    const std::span<float> weights = std::span(model.values).first(part_.size());
    std::ranges::copy(weights, part_.begin());
    optimizer_.move(0, weights, optim::Mean(gradient.first(part_.size())));
    compression::subtract(weights, part_);
    const double change = std::sqrt(sum_of_squares(part_) / static_cast<double>(part_.size()));
    sim::lockstep::stir(std::span(model.values).subspan(part_.size()), step,
                        static_cast<float>(change));
    save_optimizer(model);
  }

  // Evaluates the first replica that has trained enough samples.
  std::string check(std::span<const float> model, const protocol::Position& position) override {
    if (options_.evaluation == nullptr) return {};
    const std::uint64_t samples = lockstep::count_of(position.trained);
    const std::uint64_t budget = workload_.steps * workload_.global_batch;
    const std::uint64_t every =
        run_.evaluation.every_samples > 0 ? run_.evaluation.every_samples : budget;
    const std::uint64_t last = evaluations_.empty() ? 0 : evaluations_.back().samples;
    if (samples <= last || samples < std::min((last / every + 1) * every, budget)) return {};
    const auto result = options_.evaluation->evaluate(model.first(part_.size()));
    if (!result) return cat("no evaluation: ", to_string(result.error()));
    evaluations_.push_back({elapsed_, position.step, samples, result->accuracy, result->loss});
    const std::optional<double>& target = run_.evaluation.target_accuracy;
    if (!reached_ && target && result->accuracy >= *target) reached_ = elapsed_;
    return {};
  }

  bool is_done() const override {
    return is_complete_ || !error_.empty() || (reached_ && run_.evaluation.stop_at_target);
  }

  // Call this after each step of the coordinator.
  void see(Time now, const core::Input& input, const core::Outputs& outputs,
           const core::RunStats& stats) {
    elapsed_ = now - stats.started;
    is_complete_ = stats.samples.applied >= workload_.steps;
    lanes_.on_input(now, input);
    for (const core::Output& output : outputs) lanes_.on_output(now, output);
    if (stats.training && inputs_++ % kDrainEvery == 0) drain(now, stats);
    if (options_.tap) options_.tap(now, input, outputs, in_samples(stats));
  }

  sim::SimResult finish(sim::SimResult result) {
    core::RunStats& stats = result.stats;
    drain(result.ended, stats);
    for (std::uint32_t w = 0; w < stats.workers.size(); ++w) {
      stats.workers[w].waited = from_seconds(
          lanes_.totals(w)[static_cast<std::size_t>(monitoring::WorkerState::Waiting)]);
    }
    stats = in_samples(stats);
    stats.pushes.barriers = barriers_;
    stats.evaluations = evaluations_;
    stats.target_reached = reached_;
    result.error = error_;
    if (is_done()) result.exit_code = 0;
    return result;
  }

 private:
  void save_optimizer(Model& model) {
    model.optimizer.resize(optimizer_.state_vectors() * part_.size());
    optimizer_.read_state(model.optimizer);
    for (const float scalar : optimizer_.scalars()) model.optimizer.push_back(scalar);
  }

  void drain(Time now, const core::RunStats& stats) {
    monitoring::Frame frame{.seconds = to_seconds(now - stats.started)};
    lanes_.drain_into(frame, stats);
    barriers_ += frame.barriers.size();
  }

  core::RunStats in_samples(core::RunStats stats) const {
    stats.samples.applied *= workload_.global_batch;
    stats.samples.budget *= workload_.global_batch;
    stats.train_loss = loss_;
    return stats;
  }

  const parameter_server::CoordinatorOptions& run_;
  const sim::lockstep::Workload& workload_;
  const sim::SimOptions& options_;
  parameter_server::ModelTrainer trainer_;
  optim::ShardOptimizer optimizer_;
  std::vector<float> part_;  // Gradient of one part.
  Model first_;
  double loss_ = 0;  // Running mean.
  std::string error_;
  std::vector<core::EvaluationStats> evaluations_;
  std::optional<Time> reached_;
  Time elapsed_{};  // Time of the coordinator's last step, since the training began.
  bool is_complete_ = false;
  monitoring::Lanes lanes_;
  std::size_t inputs_ = 0;
  std::uint64_t barriers_ = 0;
};

}  // namespace

std::string LockstepOptions::spec() const {
  std::vector<std::string> options;
  if (merges) options.emplace_back("merge=true");
  if (merge_steps) options.push_back(cat("merge_steps=", *merge_steps));
  if (forces_sharing) options.emplace_back("force_sharing=true");
  if (!takes_over) options.emplace_back("take_over=false");
  return cat(kLockstep, options.empty() ? "" : ":", join(options, ","));
}

Result<LockstepOptions> parse_lockstep(std::string_view text) {
  LockstepOptions options;
  const std::size_t name = text.find_first_of(":,");
  if (name == text.npos) return options;
  const std::map<std::string_view, bool*> switches{{"merge", &options.merges},
                                                   {"force_sharing", &options.forces_sharing},
                                                   {"take_over", &options.takes_over}};
  for (const std::string_view option : split(text.substr(name + 1), ',')) {
    const std::string_view key = option.substr(0, option.find('='));
    const std::string_view value = option.substr(std::min(option.size(), key.size() + 1));
    const auto refuse = [&](std::string fix) {
      return invalid(cat("'", text, "': ", option, " is not possible"), std::move(fix));
    };
    if (key == "merge_steps") {
      const std::uint64_t steps = parse_uint(value).value_or(0);
      if (steps == 0 || steps > sync::kMaxCount)
        return refuse(cat("give an integer from 1 to ", sync::kMaxCount));
      options.merge_steps = steps;
    } else if (switches.contains(key)) {
      if (value != "true" && value != "false") return refuse("give true or false");
      *switches.at(key) = value == "true";
    } else if (key == "code") {
      return refuse(
          "gradient codes run on the parameter server. Name the code alone, such as frc:s=1");
    } else {
      return refuse("use merge=true, merge_steps=H, force_sharing=true or take_over=false");
    }
  }
  if (options.merge_steps && !options.merges)
    return invalid(cat("'", text, "' makes no merges"), "add merge=true");
  if (options.merges && options.forces_sharing) {
    return invalid(cat("'", text, "' asks for both local SGD and synchronous steps"),
                   "leave one of them out");
  }
  return options;
}

Result<sim::SimResult> run_lockstep(const sim::Scenario& scenario, const LockstepOptions& lockstep,
                                    const sim::SimOptions& options) {
  if (scenario.run.workers > kMaxLockstepWorkers) {
    return invalid(cat("lockstep is simulated with at most ", kMaxLockstepWorkers, " workers"),
                   "give a smaller cluster, or leave lockstep out");
  }
  const std::uint32_t batches = options.source != nullptr ? scenario.run.workers : 1;
  if (batches * scenario.run.batch_size > protocol::kMaxGlobalBatch) {
    return invalid(cat("a step of lockstep has at most ", protocol::kMaxGlobalBatch,
                       " samples of all workers together"),
                   "lower train.batch_size, or leave lockstep out");
  }
  sim::Quadratic quadratic(Model::kWeights);
  core::GradientSource& source = options.source != nullptr ? *options.source : quadratic;
  const std::uint64_t floats = source.parameter_count();
  auto optimizer =
      optim::ShardOptimizer::make({&scenario.run.optimizer, 1}, floats,
                                  parameter_server::parts_in(source.tensors(), 0, floats));
  if (!optimizer) return fail(optimizer.error());
  sim::lockstep::Workload workload = workload_of(scenario, batches, floats);
  workload.run.merges = lockstep.merges;
  workload.run.merge_steps = lockstep.merge_steps;
  if (lockstep.merges && !lockstep.merge_steps) workload.run.compression = Compression::Sparse;
  workload.run.forces_sharing = lockstep.forces_sharing;
  workload.run.takes_over = lockstep.takes_over;
  SourceLearner learner(workload, source, std::move(*optimizer), options);
  const sim::SimOptions watched{.tap = std::bind_front(&SourceLearner::see, &learner),
                                .progress = options.progress};
  sim::SimResult result;
  sim::lockstep::Run(workload, watched, learner, /*is_checked=*/false, result).run();
  return learner.finish(std::move(result));
}

}  // namespace paceline::experiments
