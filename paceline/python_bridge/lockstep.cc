#include "paceline/python_bridge/lockstep.h"

#include <algorithm>
#include <chrono>
#include <exception>
#include <memory>
#include <new>
#include <optional>
#include <string>
#include <thread>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/mutex.h"
#include "paceline/base/text.h"
#include "paceline/base/wait.h"
#include "paceline/lockstep/worker/worker.h"
#include "paceline/os/interfaces.h"
#include "paceline/os/spill.h"
#include "paceline/protocol/validate.h"
#include "paceline/python_bridge/description.h"
#include "paceline/python_bridge/records.h"
#include "paceline/report/summary.h"
#include "paceline/runtime/run_process.h"
#include "paceline/runtime/watchdog.h"

namespace paceline::script {
namespace {

using core::lockstep::Action;
using core::lockstep::Outcome;
using core::lockstep::Worker;
using nlohmann::json;

constexpr auto kLongestWait = std::chrono::milliseconds(100);
// The first buckets of a large gradient travel while the worker packs the others.
constexpr std::size_t kFloatsAtOnce = std::size_t{1} << 20U;

// Throws if the description is wrong.
protocol::Enroll enroll_of(const json& description) {
  protocol::Enroll script{.process_id = runtime::draw_process_id(),
                          .tensors = tensors_of(description),
                          .untrained = description.at("untrained"),
                          .units = description.at("units"),
                          .min_part = description.at("least"),
                          .grain = description.at("grain"),
                          .capacity = description.at("capacity"),
                          .epoch_steps = description.at("epoch_steps"),
                          .last_step = description.at("last_step"),
                          .samples = description.at("samples"),
                          .must_split = description.at("must_split"),
                          .scales_loss = description.at("scales_loss")};
  description.at("can_accumulate").get_to(script.can_accumulate);
  description.at("checked_batch").get_to(script.checked_batch);
  description.at("bf16_share").get_to(script.bf16_share);
  description.at("phase").get_to(script.phase);
  description.at("auditing").get_to(script.auditing);
  script.batching = description.at("batching").dump();
  script.profile = profile_of(description);
  return script;
}

// A SharedWorker lets two threads use one core::lockstep::Worker: the script's thread, and the
// driver's loop. Both read the clock under the mutex, so the worker's time never goes back.
class SharedWorker {
 public:
  explicit SharedWorker(runtime::EmbeddedWorker embedded)
      : embedded_(std::move(embedded)), process_(embedded_) {}
  ~SharedWorker() { leave(); }
  SharedWorker(const SharedWorker&) = delete;
  SharedWorker& operator=(const SharedWorker&) = delete;

  Status start(protocol::Enroll script, core::OwnMemory own) PACELINE_EXCLUDES(mutex_) {
    if (auto ok = process_.begin(); !ok) return ok;
    const core::HostLoad load{.parameters = core::lockstep::model_bytes_of(script) / sizeof(float),
                              .merges = process_.config().sync.merge,
                              .forces_sharing = process_.config().sync.force_sharing,
                              .own = own};
    if (auto ok = process_.check_memory(load); !ok) return ok;
    step_floor_ = store::step_floor(process_.config(), {embedded_.local});
    process_.make_driver({.save = process_.model_cache()});
    const MutexLock lock(mutex_);
    worker_ = std::make_unique<Worker>(
        core::lockstep::WorkerOptions{.coordinator = process_.address_of(kCoordinator),
                                      .script = std::move(script),
                                      .seed = process_.config().run.seed,
                                      .keeps_origin = process_.job().is_open},
        process_.pool());
    thread_ = std::thread([this] { drive(); });
    return {};
  }

  void begin_phase(protocol::Enroll script) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    worker_->link().set_time(process_.now());
    worker_->begin_phase(std::move(script));
    ready_from_ = kNothingReady;
    post(core::TimerFired{core::TimerId::Wake});
  }

  // Whether a machine that joins later may take part in a group, without being in a cluster.
  bool may_spread() const {
    return process_.job().is_open && process_.config().sync.exchange == core::Transport::Collective;
  }

  // Counts the time since the present call of the worker began.
  void count_overhead(Worker& worker) const {
    worker.rounds().count_overhead(process_.now() - worker.link().out().now());
  }

  // The driver calls this.
  core::Outputs step(Time, const core::Input& input) PACELINE_EXCLUDES(mutex_) {
    core::Outputs outputs;
    {
      const MutexLock lock(mutex_);
      outputs = worker_->step(process_.now(), input);
      is_posted_ = false;
      if (const auto* received = std::get_if<core::Received>(&input))
        has_evaluation_ |= std::holds_alternative<protocol::SharedEvaluation>(received->message);
      const bool stops = std::ranges::any_of(
          outputs, [](const auto& output) { return std::holds_alternative<core::Stop>(output); });
      if (gives_up_ && !stops) outputs.emplace_back(*gives_up_);
    }
    changed_.notify_all();
    return outputs;
  }

  // Calls the worker once. An exception ends the worker, and the script learns of that as Over.
  template <typename Call>
  void use(const Call& call) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    use_locked(call);
  }

  // Returns an empty answer if the question has failed. The worker then ends.
  template <typename Ask>
  auto get(const Ask& ask) PACELINE_EXCLUDES(mutex_) {
    std::invoke_result_t<Ask, Worker&> answer{};
    use([&](Worker& worker) { answer = ask(worker); });
    return answer;
  }

  // Does nothing unless the script is in a step that exchanges gradients.
  template <typename Call>
  void use_exchange(const Call& call) PACELINE_EXCLUDES(mutex_) {
    use([&](Worker& worker) {
      if (auto* step = worker.rounds().gradient_step()) call(*step);
    });
  }

  // Repeats the question until its answer is not Wait, or until `limit` has passed.
  template <typename Answer, typename Ask>
  Answer await(Answer at_the_end, const Ask& ask, Duration limit = kLongestWait)
      PACELINE_EXCLUDES(mutex_) {
    const auto deadline = std::chrono::steady_clock::now() + limit;
    const MutexLock lock(mutex_);
    while (!gives_up_) {
      Answer answer = Answer::Wait;
      use_locked([&](Worker& worker) { answer = ask(worker); });
      if (answer != Answer::Wait) return answer;
      if (ended_) break;
      if (std::exchange(has_evaluation_, false)) return Answer::Wait;
      if (changed_.wait_until(mutex_, deadline) == std::cv_status::timeout) return Answer::Wait;
    }
    return at_the_end;
  }

  void ready(std::size_t offset, double weight) PACELINE_EXCLUDES(mutex_) {
    if (offset == 0) await_floor(true);
    while (true) {
      const MutexLock lock(mutex_);
      const std::size_t from = std::min(ready_from_, worker_->script().vector.size());
      const std::size_t next = std::max(offset, from - std::min(from, kFloatsAtOnce));
      use_locked([&](Worker& worker) {
        if (auto* step = worker.rounds().gradient_step()) step->ready(next, weight);
        // Earlier calls may run while a device computes, so only the caller knows their cost.
        if (offset == 0) count_overhead(worker);
      });
      ready_from_ = next == 0 ? kNothingReady : next;
      if (next == offset) return;
    }
  }

  void offer(double weight, double norm) PACELINE_EXCLUDES(mutex_) {
    await_floor(true);
    use_exchange([&](auto& step) { step.offer(weight, norm); });
  }

  void end_step(std::span<const float> sample) PACELINE_EXCLUDES(mutex_) {
    use_exchange([](auto& step) { step.end_work(); });
    await_floor(false);
    const MutexLock lock(mutex_);
    ready_from_ = kNothingReady;
    use_locked([&](Worker& worker) { worker.loop().end_step({sample.begin(), sample.end()}); });
  }

  // A step floor imitates a slow script, so the waits for it count as the script's time.
  void end_lap(double seconds, double age) PACELINE_EXCLUDES(mutex_) {
    if (step_floor_ != Duration{}) seconds = HUGE_VAL;
    use([&](Worker& worker) { worker.loop().end_lap(seconds, from_seconds(age)); });
  }

  // Sends a Projection or a Calibrated. No task sleeps for the floor, but its time must predict
  // that of a step.
  template <typename Answer>
  void answer_task(Answer answer) PACELINE_EXCLUDES(mutex_) {
    use([&](Worker& worker) {
      const auto of_one = static_cast<std::uint64_t>(step_floor_.count()) / worker.script().units;
      for (const protocol::Audit::Task& task : worker.script().assignment.audit.tasks) {
        if (task.index == answer.task && answer.nanoseconds > 0)
          answer.nanoseconds = std::max(answer.nanoseconds, of_one * task.range.count);
      }
      worker.link().send(std::move(answer));
    });
  }

  void abort_step() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    ready_from_ = kNothingReady;
    use_locked([](Worker& worker) { worker.loop().abort_step(); });
  }

  // The script goes on from its training loop with this action, which the function returns.
  Action go_on(Action action) {
    if (runtime::take_promotion()) process_.send(core::agent::ActsAsMain{});
    return action;
  }

  // The agent stops the run when it hears this from the main worker. So the worker must know of
  // the end before the agent does.
  Action finish(bool is_sound, bool has_failed) PACELINE_EXCLUDES(mutex_) {
    const auto ask = [&](Worker& worker) { return worker.loop().finish(is_sound); };
    Action action = Action::Over;
    if (std::exchange(has_finished_, true)) {
      action = await(Action::Over, ask);
    } else {
      use([&](Worker& worker) { action = ask(worker); });
    }
    // The script may become the main one while it waits here.
    if ((runtime::is_main_script() == true || has_failed) &&
        !runtime::Watchdog::instance().is_restarting() && !std::exchange(has_told_agent_, true)) {
      process_.send(core::agent::ScriptEnded{has_failed ? ExitCode::Failed : ExitCode::Ok});
    }
    return action;
  }

  void drain() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    post(runtime::drain_request());
  }

  core::Stop ending() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    while (!ended_ && (worker_->link().ending() || gives_up_)) wait_on(changed_, mutex_);
    return ended_.value_or(core::Stop{ExitCode::Ok, "the worker has not ended"});
  }

  // The worker's memory stays valid, because the script may still have a view of it.
  void leave() PACELINE_EXCLUDES(mutex_) {
    if (!thread_.joinable()) return;
    {
      const MutexLock lock(mutex_);
      give_up({ExitCode::Ok, "the script has ended"});
    }
    thread_.join();
  }

 private:
  static constexpr std::size_t kNothingReady = SIZE_MAX;

  void drive() PACELINE_EXCLUDES(mutex_) {
    const core::Stop stop = process_.run(*this);
    process_.end(stop);
    const MutexLock lock(mutex_);
    ended_ = stop;
    process_.drop_driver();  // The script may run on for long, and the link must not.
    changed_.notify_all();
  }

  void post(core::Input input) PACELINE_REQUIRES(mutex_) {
    if (!ended_) process_.driver().post(std::move(input));
  }

  template <typename Call>
  void use_locked(const Call& call) PACELINE_REQUIRES(mutex_) {
    try {
      worker_->link().set_time(process_.now());
      call(*worker_);
      if (!worker_->link().has_outputs() || std::exchange(is_posted_, true)) return;
      post(core::TimerFired{core::TimerId::Wake});
    } catch (const std::bad_alloc&) {
      give_up({ExitCode::Refused, "the machine has no more memory: fewer workers need less"});
    } catch (const std::exception& error) {
      give_up({ExitCode::Bug, cat("this is a bug in Paceline: ", error.what())});
    }
  }

  // The worker ends at once, even if it waits for the script.
  void give_up(const core::Stop& stop) PACELINE_REQUIRES(mutex_) {
    if (gives_up_) return;
    gives_up_ = stop;
    post(core::StopRequested{stop.exit_code, stop.why});
  }

  // The run may abort the step meanwhile, which ends the wait.
  void await_floor(bool is_in_exchange) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    while (step_floor_ != Duration{} && !ended_ && worker_->rounds().step()) {
      const auto* exchange = worker_->rounds().gradient_step();
      if (is_in_exchange && exchange && exchange->has_outcome()) return;
      const Duration left =
          worker_->rounds().step()->floor(step_floor_, is_in_exchange) - process_.now();
      if (left <= Duration{}) return;
      changed_.wait_for(mutex_, left);
    }
  }

  const runtime::EmbeddedWorker embedded_;
  runtime::RunProcess process_;
  bool has_finished_ = false;    // Used only by the script's thread.
  bool has_told_agent_ = false;  // The same.
  Duration step_floor_{};        // The same.
  Mutex mutex_;
  Condition changed_;
  std::unique_ptr<Worker> worker_ PACELINE_GUARDED_BY(mutex_);
  bool is_posted_ PACELINE_GUARDED_BY(mutex_) = false;       // The loop will fetch the outputs.
  bool has_evaluation_ PACELINE_GUARDED_BY(mutex_) = false;  // One has come since the last wait.
  std::size_t ready_from_ PACELINE_GUARDED_BY(mutex_) = kNothingReady;
  std::optional<core::Stop> gives_up_ PACELINE_GUARDED_BY(mutex_);
  std::optional<core::Stop> ended_ PACELINE_GUARDED_BY(mutex_);  // The driver's result.
  std::thread thread_;
};

std::unique_ptr<SharedWorker> shared;  // A process takes part in one run.

// The script's thread works on this copy without the mutex.
struct OpenTask {
  core::lockstep::MergeTask task;
  std::vector<core::lockstep::DeltaReader> readers;
  std::string text;
} open_task;

void begin_task(Worker& worker) {
  const core::lockstep::ScriptState& script = worker.script();
  auto& [task, readers, text] = open_task = {script.merger.task(), {}, {}};
  json terms = json::array();
  for (const auto& [delta, to_base, to_weights] : task.terms) {
    readers.emplace_back(*delta, script.layout);
    terms.push_back({{"groups", delta->groups}, {"to_base", to_base}, {"to_weights", to_weights}});
  }
  text = json{{"kind", task.kind},
              {"depth", script.layout.shape().depth},
              {"terms", terms},
              {"groups", task.out ? json(task.out->delta().groups) : json()}}
             .dump();
}

Status join(const char* text) {
  const auto description = parse_json<json>(text, kLocalJson);
  if (!description) return fail(description.error());
  protocol::Enroll script = enroll_of(*description);
  if (const std::string_view problem = protocol::validate(script); !problem.empty()) {
    return fail(Code::InvalidArgument, cat("the script has ", problem));
  }
  if (shared) {
    shared->begin_phase(std::move(script));
    return {};
  }
  auto worker = std::make_unique<SharedWorker>(worker_of(*description));
  if (auto ok = worker->start(std::move(script), memory_of(*description)); !ok) return ok;
  shared = std::move(worker);
  return {};
}

template <typename Record>
Record record_of(const char* text) {
  const json fields = parse_json<json>(text, kLocalJson).value();
  return fields.get<Record>();
}

std::string assignment_json(Worker& worker) {
  const core::lockstep::Assignment& assignment = worker.script().assignment;
  return json{{"step", assignment.step},
              {"mode", report::to_string(assignment.mode)},
              {"is_extra", assignment.is_extra},
              {"is_screened", assignment.is_screened},
              {"is_compared", assignment.is_compared},
              {"has_scaler", assignment.has_scaler},
              {"is_replay", assignment.is_replay},
              {"rule", assignment.rule},
              {"audit", assignment.audit},
              {"group", assignment.group},
              {"invitation", worker.script().group.id},
              {"parts", assignment.parts},
              {"next_step", worker.script().position.step},
              {"run_epoch", worker.loop().run_epoch()}}
      .dump();
}

}  // namespace
}  // namespace paceline::script

using paceline::core::lockstep::Action;
using paceline::core::lockstep::Outcome;
using paceline::core::lockstep::Worker;
using paceline::runtime::Watchdog;
using paceline::script::open_task;
using paceline::script::put;
using paceline::script::shared;

int paceline_lockstep_join(const char* description, char* error, std::size_t size) {
  try {
    const paceline::Status joined = paceline::script::join(description);
    if (joined) return 0;
    put(to_string(joined.error()), error, size);
  } catch (const std::exception& problem) {
    put(problem.what(), error, size);
  }
  return 1;
}

float* paceline_lockstep_vector() {
  return shared->get([](Worker& worker) { return worker.script().vector.data(); });
}

void paceline_lockstep_discard_vector() {
  const auto vector = shared->get([](Worker& worker) { return worker.script().vector; });
  paceline::os::discard(std::as_writable_bytes(vector));
}

const char* paceline_lockstep_begin_task() {
  shared->use(paceline::script::begin_task);
  return open_task.text.c_str();
}

void paceline_lockstep_read_term(std::size_t term, std::byte* bytes, std::size_t size) {
  open_task.readers[term].read({bytes, size});
}

int paceline_lockstep_write_change(const std::byte* bytes, std::size_t size) {
  try {
    open_task.task.out->write({bytes, size});
    return 0;
  } catch (const std::bad_alloc&) {
    return 1;
  }
}

void paceline_lockstep_end_task(double base_norm, std::uint64_t hash,
                                std::uint64_t optimizer_hash) {
  shared->use([&](Worker& worker) { worker.loop().end_task(base_norm, hash, optimizer_hash); });
  open_task = {};
}

int paceline_lockstep_base_role() {
  return shared->get([](Worker& worker) { return static_cast<int>(worker.script().base_role); });
}

void paceline_lockstep_count_overhead(double seconds) {
  shared->use(
      [&](Worker& worker) { worker.rounds().count_overhead(paceline::from_seconds(seconds)); });
}

void paceline_lockstep_end_lap(double seconds, double age) { shared->end_lap(seconds, age); }

int paceline_lockstep_next(std::uint64_t epoch, std::uint64_t until, std::uint64_t sync_step) {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  return static_cast<int>(shared->go_on(shared->await(
      Action::Over, [&](Worker& worker) { return worker.loop().next(epoch, until, sync_step); })));
}

int paceline_lockstep_flush() {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  return static_cast<int>(
      shared->await(Action::Over, [](Worker& worker) { return worker.loop().flush(); }));
}

int paceline_lockstep_linger(int is_sound) {
  const Watchdog::Scope alive(Watchdog::Kind::Computing);
  if (paceline::runtime::is_main_script() == true)
    return static_cast<int>(shared->go_on(Action::Return));
  return static_cast<int>(shared->await(
      Action::Over, [&](Worker& worker) { return worker.loop().linger(is_sound != 0); }));
}

int paceline_lockstep_finish(int is_sound, int has_failed) {
  const Watchdog::Scope alive(Watchdog::Kind::Computing);  // Nobody keeps this script waiting.
  return static_cast<int>(shared->finish(is_sound != 0, has_failed != 0));
}

void paceline_lockstep_done(const paceline::script::StateBuffer* model,
                            const paceline::script::StateBuffer* state,
                            std::uint64_t essential_bytes, int is_base) {
  shared->use([&](Worker& worker) {
    worker.loop().done({{}, payload_in(model), payload_in(state), essential_bytes, is_base != 0});
  });
}

const char* paceline_lockstep_assignment() {
  static std::string text;
  shared->use([](Worker& worker) { text = paceline::script::assignment_json(worker); });
  return text.c_str();
}

paceline::script::StateBuffer* paceline_lockstep_restoring(int wants_model) {
  const auto replica = shared->get([](Worker& worker) { return worker.loop().restoring(); });
  return paceline::script::state_buffer_of(wants_model != 0 ? replica.model : replica.state);
}

void paceline_lockstep_share_decisions(const paceline::script::StateBuffer* decisions) {
  shared->use([&](Worker& worker) { worker.link().share_decisions(payload_in(decisions)); });
}

paceline::script::StateBuffer* paceline_lockstep_take_decisions() {
  const auto decisions = shared->get([](Worker& worker) { return worker.link().take_decisions(); });
  return paceline::script::state_buffer_of(decisions);
}

void paceline_lockstep_send_evaluation(const paceline::script::StateBuffer* payload) {
  shared->use([&](Worker& worker) {
    worker.link().send(paceline::protocol::SharedEvaluation{}, payload_in(payload));
  });
}

paceline::script::StateBuffer* paceline_lockstep_take_evaluation() {
  const auto payload = shared->get([](Worker& worker) { return worker.link().take_evaluation(); });
  return paceline::script::state_buffer_of(payload);
}

void paceline_lockstep_count_saved(double seconds) {
  shared->use([&](Worker& worker) { worker.loop().count_saved(seconds); });
}

void paceline_lockstep_costs(std::uint64_t step, const float* micro_batches, std::size_t count) {
  const paceline::protocol::Costs costs{step, {micro_batches, micro_batches + count}};
  if (validate(costs).empty())
    shared->use([&](Worker& worker) { worker.link().share_costs(costs); });
}

void paceline_lockstep_vote(const char* vote) {
  using paceline::protocol::Vote;
  shared->use_exchange([&](auto& step) { step.vote(paceline::script::record_of<Vote>(vote)); });
}

const char* paceline_lockstep_tally() {
  static std::string text;
  shared->use([](Worker& worker) { text = nlohmann::json(worker.script().commit.tally).dump(); });
  return text.c_str();
}

void paceline_lockstep_set_precision(std::size_t offset, int precision) {
  shared->use([&](Worker& worker) {
    worker.script().precisions[offset] = static_cast<paceline::compression::Precision>(precision);
  });
}

int paceline_lockstep_lend(std::size_t offset, const float* tensor, std::size_t count) {
  bool is_lent = false;
  shared->use_exchange([&](auto& step) { is_lent = step.lend(offset, {tensor, count}); });
  return is_lent ? 1 : 0;
}

void paceline_lockstep_read_mean(std::size_t offset, float* tensor, std::size_t count) {
  shared->use_exchange([&](auto& step) { step.mean().read_mean(offset, {tensor, count}); });
}

void paceline_lockstep_ready(std::size_t offset, double weight) {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  shared->ready(offset, weight);
}

void paceline_lockstep_end_step(const float* sample, std::size_t count) {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  shared->end_step({sample, count});
}

void paceline_lockstep_abort_step() { shared->abort_step(); }

void paceline_lockstep_pin_step() {
  shared->use([](Worker& worker) {
    if (auto* step = worker.rounds().step()) step->pin();
  });
}

void paceline_lockstep_finding(int effect, const char* kind, const char* text,
                               std::uint64_t number) {
  using paceline::protocol::Finding;
  shared->use([&](Worker& worker) {
    worker.link().add_finding({static_cast<Finding::Effect>(effect), kind, text, number});
  });
}

void paceline_lockstep_projection(const char* fields) {
  shared->answer_task(paceline::script::record_of<paceline::protocol::Projection>(fields));
}

void paceline_lockstep_calibrated(std::uint32_t task, std::uint64_t nanoseconds) {
  shared->answer_task(paceline::protocol::Calibrated{task, nanoseconds});
}

int paceline_lockstep_may_apply(double norm) {
  bool may_apply = true;
  shared->use([&](Worker& worker) {
    auto* const step = worker.rounds().step();
    may_apply = step && step->may_apply(norm);
  });
  return may_apply ? 1 : 0;
}

int paceline_lockstep_has_outcome() {
  bool has_outcome = true;
  shared->use_exchange([&](auto& step) { has_outcome = step.has_outcome(); });
  return has_outcome ? 1 : 0;
}

int paceline_lockstep_await_mean(double* weight, double seconds) {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  const auto ask = [&](Worker& worker) {
    const Outcome outcome = worker.loop().await_mean();
    if (outcome != Outcome::Mean) return outcome;
    *weight = worker.script().commit.weight;
    shared->count_overhead(worker);
    return outcome;
  };
  return static_cast<int>(shared->await(Outcome::Void, ask, paceline::from_seconds(seconds)));
}

int paceline_lockstep_begin_collective() {
  bool has_begun = false;
  shared->use_exchange([&](auto& step) { has_begun = step.begin_collective(); });
  return has_begun ? 1 : 0;
}

void paceline_lockstep_offer(double weight, double norm) {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  shared->offer(weight, norm);
}

void paceline_lockstep_gathered() {
  shared->use_exchange([](auto& step) { step.gathered(); });
}

const char* paceline_lockstep_group() {
  thread_local std::string text;
  shared->use([](Worker& worker) {
    text = invitation_of(worker.script().group, worker.script().store, shared->may_spread())
               .dump(-1, ' ', true, nlohmann::json::error_handler_t::replace);
  });
  return text.c_str();
}

void paceline_lockstep_group_store(std::uint64_t id, std::uint32_t port) {
  constexpr std::size_t kMostHosts = 16;
  paceline::protocol::GroupStore store{id, paceline::os::own_hosts(), port};
  store.hosts.resize(std::min(store.hosts.size(), kMostHosts));
  shared->use([&](Worker& worker) { worker.link().send(store); });
}

void paceline_lockstep_group_failed(std::uint64_t id, const char* problem) {
  const paceline::protocol::GroupFailed failed{id, problem};
  shared->use([&](Worker& worker) { worker.link().send(failed); });
}

void paceline_lockstep_group_formed(std::uint64_t id) {
  shared->use([&](Worker& worker) { worker.link().send(paceline::protocol::GroupFormed{id}); });
}

void paceline_lockstep_drain() {
  if (shared) shared->drain();
}

int paceline_lockstep_ending(char* why, std::size_t size, int* run_exit_code) {
  const paceline::core::Stop stop = shared->ending();
  put(stop.why, why, size);
  *run_exit_code = stop.run_exit_code ? to_int(*stop.run_exit_code) : -1;
  return to_int(stop.exit_code);
}

void paceline_lockstep_leave() {
  if (shared) shared->leave();
}
