#include "paceline/runtime/child/role_process.h"

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <filesystem>
#include <optional>
#include <system_error>
#include <thread>
#include <tuple>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/cluster/coordinator_keeper.h"
#include "paceline/core/leased.h"
#include "paceline/lockstep/coordinator/coordinator.h"
#include "paceline/lockstep/exchange/aggregator.h"
#include "paceline/lockstep/replica.h"
#include "paceline/monitoring/report/observer/observer.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/optim/shard_optimizer.h"
#include "paceline/os/machine.h"
#include "paceline/os/self.h"
#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "paceline/parameter_server/push/model_trainer.h"
#include "paceline/parameter_server/server/server.h"
#include "paceline/parameter_server/worker/evaluator.h"
#include "paceline/parameter_server/worker/worker.h"
#include "paceline/protocol/codec.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/runtime/coordinator/divergence.h"
#include "paceline/runtime/coordinator/frame_outbox.h"
#include "paceline/runtime/coordinator/saver.h"
#include "paceline/runtime/host/checkpoint_transfer.h"
#include "paceline/runtime/server/placed_server.h"
#include "paceline/runtime/worker/worker_gpu.h"
#include "paceline/store/checkpoint.h"
#include "paceline/sync/registry.h"

namespace paceline::runtime {
namespace {

constexpr Duration kMetricsEvery = std::chrono::milliseconds(250);
constexpr Duration kChoiceEvery = std::chrono::seconds(10);
constexpr int kChoicesAtOnce = 5;
constexpr Duration kReserveEvery = std::chrono::seconds(1);
constexpr Duration kFrameEvery = std::chrono::milliseconds(500);

// Runs one role and returns the exit code. If the role cannot start, the agent gets the error.
int as_process(RunProcess&& process, const std::function<Result<int>(RunProcess&)>& body) {
  const Result<int> code = process.begin().and_then([&] { return body(process); });
  if (code) return *code;
  process.log(core::Level::Error, to_string(code.error()));
  process.send(cluster::CannotStart{code.error()});
  return to_int(exit_code_of(code.error()));
}

// Returns the checkpoint that the run goes on from, or null if the run starts from scratch.
Result<std::shared_ptr<const core::Checkpoint>> find_checkpoint(RunProcess& process) {
  const store::RunSpec& config = process.config();
  const cluster::CoordinatorStart& start = process.job().start;
  const store::RunFolder folder = process.folder();
  const bool resumes = !config.run.resume.empty() && !start.has_trained;
  // Without shards, a later coordinator needs the checkpoint in case all workers are lost too.
  const bool rolls_back = !resumes && (start.rolls_back || config.is_lockstep());
  if (!rolls_back && !resumes) return nullptr;
  const auto on_damage = [&](const Error& damage) {
    process.log(core::Level::Warning, cat(to_string(damage), "; trying the one before"));
  };
  std::vector folders{folder.checkpoints(), folder.cached_model()};
  // This machine may have led before a reboot, or share its disk with a former leader.
  if (rolls_back && start.term > 0 && config.cluster.trust == store::Trust::All)
    folders = CheckpointPlaces{folder, process.job().sockets}.folders();
  auto found = store::read_newest_checkpoint(folders, on_damage);
  if (!found && store::forbids_fallback(found.error())) {
    // Other machines have the weights, and a copy of the checkpoint.
    if (!start.has_trained || start.machines.size() < 2) return found;
    process.log(core::Level::Warning, to_string(found.error()));
    found = store::read_newest_checkpoint(std::filesystem::path(process.job().sockets), on_damage);
  }
  if (!found && rolls_back)
    return nullptr;  // The run has no checkpoint yet, and starts from scratch.
  if (!found || rolls_back) return found;
  const core::Checkpoint& checkpoint = **found;
  const std::uint64_t budget = *config.train.samples;
  if (checkpoint.seed != config.run.seed) {
    return invalid(cat("the run ", config.run.resume, " began with run.seed = ", checkpoint.seed),
                   "leave run.seed out", "run.seed");
  }
  if (budget > 0 &&
      checkpoint.in_units(checkpoint.samples + checkpoint.samples_skipped) >= budget) {
    return invalid(
        cat("the run ", config.run.resume, " has trained all its ", budget, " ", config.unit()),
        cat("to train longer, add --set train.samples=", 2 * budget), "--resume");
  }
  return found;
}

// Returns the loss that a new best model must beat. An earlier coordinator or run has left it.
std::optional<double> find_best_loss(RunProcess& process) {
  if (process.config().train.patience == 0) return std::nullopt;
  const auto warn = [&](const Error& error) {
    process.log(core::Level::Warning, to_string(error));
  };
  const auto best = store::read_best_model(process.folder(), warn);
  if (!best && best.error().code != Code::NotFound) warn(best.error());
  return best ? (*best)->evaluation->loss : std::nullopt;
}

// Only the first host has the file. Another leader needs it only if the run has lost all weights.
Result<std::shared_ptr<const core::Checkpoint>> find_initial_model(RunProcess& process) {
  if (process.config().model.init_from.empty()) return nullptr;
  auto model = store::read_weights(process.folder().initial_model());
  if (model || model.error().code != Code::NotFound) return model;
  return fail(Code::Unavailable,
              "the run has lost the weights of --init-from before it had a model of its own",
              "start it again");
}

// The agent decides on these facts, for example whether it replaces a process that has died.
auto milestones(const core::RunStats& stats) {
  const auto has_trained = [](const core::WorkerStats& worker) { return worker.steps > 0; };
  const std::size_t reasons =
      stats.lockstep ? stats.lockstep->differences.size() + stats.lockstep->unchecked.size()
                     : stats.pushes.differences.size() + stats.pushes.unchecked.size();
  return std::tuple(stats.phase, stats.training, stats.model.saved, stats.checkpoints.written,
                    stats.workers.size(), stats.alerts.size(), stats.failures.size(), reasons,
                    std::ranges::count_if(stats.workers, has_trained),
                    stats.model.has_stopped_early, stats.checkpoints.newest.best_loss);
}

// The coordinator sends a frame as soon as one of these facts changes:
//   - the first script has enrolled, because the scripts of other hosts wait for its batching;
//   - the training has begun, because a script may ask for the status in its first step;
//   - the training has ended, because the dashboard's timeline ends there.
auto urgent_facts(const core::RunStats& stats) {
  return std::tuple(stats.start.empty(), stats.training, stats.phase >= core::Phase::Finishing);
}

Event stats_event(const core::RunStats& stats) {
  return cluster::Stats{std::make_shared<const core::RunStats>(stats)};
}

// This wraps a coordinator. It tells the agent of each milestone before the driver carries out
// that step's outputs, so the agent never knows less than the other processes. It also shows the
// observer each input and output.
template <typename Coordinator>
struct Reporting {
  core::Leased<Coordinator>& leased;
  RunProcess& process;
  monitoring::Observer& observer;
  std::function<void()> send_frame;
  const Coordinator& coordinator = leased.inner();
  std::string reason = coordinator.stats().lockstep.value_or(core::LockstepStats{}).reason;
  std::string shown_plan = {};  // Its mode and its workers.
  Time quiet_until = {};
  decltype(milestones({})) told = {};
  Compression shown_compression = coordinator.stats().bytes.compression;

  core::Outputs step(Time now, const core::Input& input) {
    observer.on_freeze(now, leased.clock().freeze_until(now));
    if (!observer.on_input(now, input, coordinator.stats())) return {};
    const auto before = urgent_facts(coordinator.stats());
    leased.set_time_slept(os::time_slept());
    core::Outputs outputs = leased.step(now, input);
    for (const core::Output& output : outputs) observer.on_output(now, output);
    const core::RunStats& stats = coordinator.stats();
    if (urgent_facts(stats) != before) send_frame();
    const auto reached = milestones(stats);
    if (std::exchange(told, reached) != reached) process.send(stats_event(stats));
    if (stats.lockstep) show(now, stats);
    if (std::exchange(shown_compression, stats.bytes.compression) != stats.bytes.compression)
      process.send(Notice{stats.bytes.compression_reason});
    return outputs;
  }

  // On a busy machine the choice may change often. That must not hide the script's own output.
  // New shares alone are not news.
  void show(Time now, const core::RunStats& stats) {
    const std::string& chosen = stats.lockstep->reason;
    if (chosen.empty() || chosen == reason || now < quiet_until - kChoicesAtOnce * kChoiceEvery)
      return;
    reason = chosen;
    std::string plan = cat(static_cast<int>(stats.lockstep->mode));
    for (const core::WorkerStats& worker : stats.workers)
      plan += worker.share > 0 ? '+' : worker.state == core::WorkerStats::State::Idle ? '-' : ' ';
    if (std::exchange(shown_plan, plan) == plan) return;
    quiet_until = std::max(quiet_until, now) + kChoiceEvery;
    process.send(Notice{chosen});
  }
};

monitoring::Observer::Options observer_options(const RunProcess& process) {
  const auto unix_time = std::chrono::system_clock::now().time_since_epoch();
  return {.config = process.config(),
          .run = process.job().run,
          .epoch = to_seconds(unix_time - process.now()),
          .before = parse_frame(process.job().frame).value_or(monitoring::Frame{})};
}

// The verdict is a part of the coordinator's end, so that all hosts learn it.
core::Stop judge_training(RunProcess& process, const core::Stop& stop,
                          const core::RunStats& stats) {
  if (process.config().is_script() || stop.exit_code != ExitCode::Ok) return stop;
  if (const auto failure = divergence_failure(stats)) return *failure;
  if (const auto warning = divergence_warning(stats))
    process.send(Notice{.text = *warning, .is_warning = true});
  return stop;
}

// `arguments` are those of the coordinator's constructor.
template <typename Coordinator, typename... Arguments>
Result<int> drive_coordinator(RunProcess& process, Arguments&&... arguments) {
  const store::RunFolder folder = process.folder();
  // Each coordinator has its own clock, so it writes its decisions to its own file.
  const std::uint64_t term = process.job().start.term;
  std::filesystem::path decisions = folder.decisions();
  if (term > 0) decisions.replace_filename(cat("decisions-", term, ".jsonl"));
  Recorder recorder(decisions.string(), folder.metrics().string(), term > 0);
  Saver saver(
      process.config(), {process.job().folder, process.job().link},
      [&](core::Level level, const std::string& text) { process.log(level, text); },
      [&](const store::SavedFiles& saved) { process.send(saved); });
  process.make_driver({.recorder = &recorder, .save = std::ref(saver)});
  core::Leased<Coordinator> leased(process.job().start.lease,
                                   std::forward<Arguments>(arguments)...);
  const Coordinator& coordinator = leased.inner();
  if (auto ok = process.listen(); !ok) return fail(ok.error());
  monitoring::Observer observer(observer_options(process));
  FrameOutbox frames;
  const auto make_frame = [&] {
    const Time now = process.now();
    observer.on_freeze(now, leased.clock().freeze_until(now));
    frames.add(observer.frame(now, coordinator.stats(), process.names().of_workers));
    for (std::string& line : observer.take_lines()) {
      recorder.add(core::Record{core::Record::File::Metrics, std::move(line)});
    }
  };
  const auto news = [&] {
    std::vector<Event> events{stats_event(coordinator.stats())};
    if (auto frame = frames.take()) events.emplace_back(NewFrame{std::move(*frame)});
    return events;
  };
  const auto send_frame = [&] {
    make_frame();
    for (const Event& event : news()) process.send(event);
  };
  process.driver().every(kMetricsEvery, [&] { process.offer(news); });
  process.driver().every(kFrameEvery, [&] {
    make_frame();
    process.offer(news);
  });
  Reporting<Coordinator> reporting{leased, process, observer, send_frame};
  const core::Stop stop = process.run(reporting);
  send_frame();
  recorder.flush();
  if (frames.points_left_out() > 0) {
    process.log(core::Level::Warning,
                cat("the curves lack ", frames.points_left_out(),
                    " points, because this command did not read them in time"));
  }
  store::SavedFiles saved = saver.saved();
  if (saver.has_made_room()) recorder.emptied_decisions();
  saved.left_out = recorder.left_out();
  process.send(std::move(saved));
  const net::Counters& counters = process.driver().counters();
  process.log(core::Level::Info, cat("connections: ", counters.links.load(), " links, ",
                                     counters.unauthenticated.load(), " unauthenticated peers"));
  return process.end(judge_training(process, stop, coordinator.stats()));
}

Result<int> coordinate(RunProcess& process) {
  const store::RunSpec& config = process.config();
  const cluster::CoordinatorStart& start = process.job().start;
  auto checkpoint = find_checkpoint(process);
  if (!checkpoint) return fail(checkpoint.error());
  if (const auto& from = *checkpoint; from && start.term == 0)
    process.send(Notice{cat("resuming from ", from->file)});
  auto options = store::coordinator_options(config);
  if (start.has_trained) options.quorum = {.timeout = options.quorum.timeout};
  options.machines = start.machines;
  options.history = cluster::history_of(start, process.job().generation, std::move(*checkpoint),
                                        process.job().before);
  if (config.is_lockstep()) {
    lockstep::Options own{.workers = options.workers,
                          .machines = options.machines,
                          .seed = options.seed,
                          .budget = options.samples,
                          .merges = config.sync.merge,
                          .forces_sharing = config.sync.force_sharing,
                          .must_split = config.sync.split_batches == store::SplitBatches::On,
                          .takes_over = config.sync.take_over,
                          .is_exact = config.sync.exact,
                          .compression = config.sync.compression_type(),
                          .timeouts = options.timeouts,
                          .quorum = options.quorum,
                          .checkpoints = options.checkpoints,
                          .history = std::move(options.history)};
    if (own.merges) own.compression = Compression::Sparse;
    const bool needs_encryption = config.cluster.trust == store::Trust::Owner &&
                                  config.sync.exchange == core::Transport::Auto;
    own.transport = needs_encryption ? core::Transport::Tls : config.sync.exchange;
    return drive_coordinator<lockstep::Coordinator>(process, std::move(own), process.pool(),
                                                    process.processor());
  }
  auto policy = sync::make_policy(config.sync.policy);
  if (!policy) return fail(policy.error());
  if (start.servers > 0) options.servers = start.servers;
  options.history.best_loss = find_best_loss(process);
  options.initial_model = find_initial_model(process);
  options.codes = &parameter_server::coded::library();
  options.make_draft = [&process](std::size_t size) { return process.pool().draft(size); };
  return drive_coordinator<parameter_server::Coordinator>(process, std::move(options),
                                                          std::move(*policy));
}

// Wraps a worker, and shows messages and leases to a script's side.
struct Watched {
  parameter_server::Worker& worker;
  const EmbeddedWorker* embedded;  // Null for a C++ worker.
  protocol::Lease known = {};

  core::Outputs step(Time now, const core::Input& input) {
    core::Outputs outputs = worker.step(now, input);
    if (embedded == nullptr) return outputs;
    if (const auto* received = std::get_if<core::Received>(&input))
      embedded->on_message(received->message);
    embedded->on_state(worker.take_for_script());
    if (auto samples = worker.samples(); samples != known) embedded->on_samples(known = samples);
    return outputs;
  }
};

Result<int> aggregate(RunProcess& process) {
  process.make_driver({});
  if (auto ok = process.listen(); !ok) return fail(ok.error());
  lockstep::Aggregator aggregator(process.pool(), process.processor());
  return process.end(process.run(aggregator));
}

// A server stops the training while it copies its shard for a checkpoint, and fresh pages cost many
// times that copy. So a thread gets them beforehand, if a quarter of the memory stays free.
std::jthread reserve_checkpoint_memory(net::Pool& pool, std::size_t bytes) {
  constexpr std::size_t kMinBytes = 32U << 20U;
  if (bytes < kMinBytes) return {};
  if (const auto [free, total] = os::memory(); free < total / 4 + 2 * bytes) return {};
  try {
    return std::jthread([&pool, bytes](const std::stop_token& stop) {
      os::lower_priority();
      try {
        pool.reserve(bytes, stop);
      } catch (const std::bad_alloc&) {  // The checkpoint will ask again.
      }
    });
  } catch (const std::system_error&) {
    return {};
  }
}

Result<int> serve(RunProcess& process) {
  if (process.config().is_lockstep()) return aggregate(process);
  process.make_driver({});
  if (auto ok = process.listen(); !ok) return fail(ok.error());
  parameter_server::Server server({.index = process.self().index,
                                   .coordinator = process.address_of(kCoordinator),
                                   .address = process.address_of(process.self()),
                                   .process_id = draw_process_id(),
                                   .codes = &parameter_server::coded::library(),
                                   .generation = process.job().generation,
                                   .processor = &process.processor()},
                                  process.pool());
  PlacedServer placed(server, process);
  std::jthread reserver;
  process.driver().every(kReserveEvery, [&] {
    if (!reserver.joinable())
      reserver = reserve_checkpoint_memory(process.pool(), server.checkpoint_bytes());
  });
  const int code = process.end(process.run_on_clock(placed));
  if (placed.is_opening_gpu()) std::_Exit(code);  // That thread uses static objects.
  return code;
}

// Only a pull from another host is worth the hash.
parameter_server::OwnWeights own_weights_of(RunProcess& process,
                                            const parameter_server::TrainerInfo& info) {
  if (!process.job().is_open || has_tables(info.tensors)) return {};
  const Payload& values = process.driver().initial_parameters();
  Sha256 hash;
  read_in_slices(values, [&](std::span<const std::byte> bytes) { hash.update(bytes); });
  return {values, hash.hex()};
}

Result<int> work(RunProcess& process, parameter_server::Trainer& trainer,
                 const EmbeddedWorker* embedded = nullptr) {
  const parameter_server::TrainerInfo& info = trainer.info();
  const core::HostLoad load = load_of(info, process.config());
  if (const Status fits = process.check_memory(load); !fits) {
    if (embedded != nullptr) embedded->on_end({ExitCode::Refused, to_string(fits.error())});
    return fail(fits.error());
  }
  const GpuFailureReporter reporter(process);
  use_model_gpu(process, info.device, has_tables(info.tensors));
  // Under bsp, a fixed set of C++ workers repeats the steps since a checkpoint bit for bit. That
  // restores the optimizer's state too, so it is better than their weights.
  const bool repeats_exactly = !process.job().is_open && !process.config().is_script() &&
                               process.config().sync.policy == "bsp";
  parameter_server::OptimizerStart start = trainer.optimizer_start();
  const std::size_t state_vectors =
      floats(start.vectors).size() / std::max<std::uint64_t>(info.parameter_count(), 1);
  Effects effects{
      .trainer = &trainer, .optimizer = std::move(start.vectors), .save = process.model_cache()};
  process.make_driver(std::move(effects));
  const WorkerId id{process.self().index};
  parameter_server::Worker worker(
      {.id = id,
       .coordinator = process.address_of(kCoordinator),
       .process_id = draw_process_id(),
       .trainer = info,
       .state_vectors = state_vectors,
       .state_scalars = start.scalars,
       .own_weights = own_weights_of(process, info),
       .early_servers = process.job().has_servers ? 0 : process.config().cluster.servers,
       .caches_model = !repeats_exactly,
       .is_short_of_memory = !process.has_room_for_lookahead(load),
       .codes = &parameter_server::coded::library(),
       .step_floor = store::step_floor(process.config(), {process.job().local}),
       .processor = &process.processor()},
      process.pool());
  Watched watched{worker, embedded};
  const core::Stop stop = process.run_on_clock(watched);
  if (embedded != nullptr) embedded->on_end(stop);
  return process.end(stop);
}

}  // namespace

core::HostLoad load_of(const parameter_server::TrainerInfo& info, const store::RunSpec& config) {
  std::vector<OptimizerConfig> optimizers = info.optimizer_configs;
  if (optimizers.empty()) optimizers = {config.optimizer.config};
  const auto servers = optim::ShardOptimizer::make(optimizers, 0, {});
  const auto policy = sync::make_policy(config.sync.policy);
  return {.is_lockstep = false,
          .parameters = info.parameter_count(),
          .server_vectors = servers ? static_cast<std::uint32_t>(servers->state_vectors()) : 0,
          .own = info.memory,
          .is_asynchronous = policy && (*policy)->is_asynchronous(),
          .compression = config.sync.compression_type(),
          .table_floats = info.parameter_count() - dense_count(info.tensors)};
}

int run_role(const std::string& folder, NodeId node) {
  return as_process({node, folder}, node == kCoordinator ? coordinate : serve);
}

int run_worker(const std::string& folder, std::uint32_t index,
               const std::function<Result<WorkerParts>(const store::RunSpec&)>& make) {
  return as_process({worker_node({index}), folder}, [&](RunProcess& process) -> Result<int> {
    auto parts = make(process.config());
    if (!parts) return fail(parts.error());
    if (parts->inputs.size() > protocol::kMaxList) {
      return invalid(
          cat("the description of the model's inputs exceeds ", protocol::kMaxList, " bytes"),
          "use fewer columns, or a shorter text");
    }
    parameter_server::ModelTrainer trainer(*parts->source, parts->dataset_size, parts->inputs,
                                           parts->partitions, process.processor());
    return work(process, trainer);
  });
}

void run_embedded_worker(const EmbeddedWorker& embedded, parameter_server::Trainer& trainer) {
  const std::string log =
      store::RunFolder{embedded.folder}.log(worker_node({embedded.index})).string();
  bool has_ended = false;
  EmbeddedWorker watched = embedded;
  watched.on_end = [&](const core::Stop& stop) {
    has_ended = true;
    embedded.on_end(stop);
  };
  const int code = as_process(
      RunProcess(watched), [&](RunProcess& process) { return work(process, trainer, &watched); });
  if (!has_ended)
    embedded.on_end({static_cast<ExitCode>(code), cat("it could not join the run; see ", log)});
}

int run_evaluator(
    const std::string& folder,
    const std::function<Result<std::unique_ptr<core::Evaluation>>(const store::RunSpec&)>& make) {
  return as_process({kEvaluator, folder}, [&](RunProcess& process) -> Result<int> {
    auto evaluation = make(process.config());
    if (!evaluation) return fail(evaluation.error());
    // The evaluator yields to the workers, but only after it has loaded its data. Otherwise it
    // would be ready long after them, and miss the first evaluations. Under early stopping it does
    // not yield, because a skipped evaluation may be that of the best model.
    if (process.config().train.patience == 0) os::lower_priority();
    process.make_driver({.evaluation = evaluation->get()});
    parameter_server::Evaluator evaluator({.coordinator = process.address_of(kCoordinator),
                                           .process_id = draw_process_id(),
                                           .parameter_count = (*evaluation)->parameter_count()});
    return process.end(process.run_on_clock(evaluator));
  });
}

}  // namespace paceline::runtime
