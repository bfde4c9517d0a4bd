// This library gives the Python package a worker behind a C interface, so one build serves every
// version of Python and PyTorch. A process takes part in one run.

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <exception>
#include <memory>
#include <span>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/python_bridge/description.h"
#include "paceline/python_bridge/exchange.h"
#include "paceline/python_bridge/interface.h"
#include "paceline/python_bridge/policy.h"
#include "paceline/report/json_field.h"
#include "paceline/runtime/job.h"
#include "paceline/runtime/role_process.h"
#include "paceline/runtime/run_process.h"
#include "paceline/runtime/watchdog.h"
#include "paceline/store/checkpoint.h"

namespace {

using namespace paceline;
using runtime::Watchdog;
using script::put;

protocol::OptimizerConfig optimizer_of(const nlohmann::json& group) {
  const optim::OptimizerConfig usual;
  return {.name = group.at("name"),
          .momentum = group.value("momentum", usual.momentum),
          .nesterov = group.value("nesterov", usual.nesterov),
          .weight_decay = group.value("weight_decay", usual.weight_decay),
          .beta1 = group.value("beta1", usual.beta1),
          .beta2 = group.value("beta2", usual.beta2),
          .eps = group.value("eps", usual.eps)};
}

// Throws if the description is wrong.
core::ps::TrainerInfo info_of(const nlohmann::json& description) {
  core::ps::TrainerInfo info{.tensors = script::tensors_of(description),
                             .dataset_size = description.at("epoch_positions"),
                             .reads_ahead = description.at("reads_ahead"),
                             .untrained = description.at("untrained"),
                             .start = description.at("start").dump(),
                             .max_steps = description.at("last_step")};
  info.profile = script::profile_of(description);
  info.memory = script::memory_of(description);
  info.has_script_state = true;
  for (const nlohmann::json& group : description.at("optimizers"))
    info.optimizer_configs.push_back(optimizer_of(group));
  return info;
}

// Returns the newest checkpoint of the run on this machine, in the order of the script's tensors.
// The result has no shards if there is none.
core::Checkpoint saved_state(const std::string& folder, const core::ps::TrainerInfo& info) {
  const store::RunFolder run{folder};
  const auto saved = store::read_newest_checkpoint(store::model_folders(run), [](const Error&) {});
  if (!saved || !core::fits(**saved, info.tensors, info.dataset_size)) return {};
  const std::uint64_t count = info.parameter_count();
  return {
      .shards = {{count, core::part_of(**saved, info.tensors, 0, count, info.optimizer_configs)}},
      .scalars = core::scalars_of(**saved, info.tensors)};
}

// Returns false if the state has another size.
bool copy_optimizer(const core::Checkpoint& state, std::uint64_t parameters,
                    std::span<float> vectors, std::span<float> scalars) {
  const std::size_t count = vectors.size() / parameters;
  const auto fits = [&](const core::Checkpoint::Shard& shard) {
    return shard.vectors() == 1 + count;
  };
  if (state.shards.empty() || !std::ranges::all_of(state.shards, fits)) return false;
  if (state.scalars.size() != scalars.size()) return false;
  float* to = vectors.data();
  for (std::size_t vector = 1; vector <= count; ++vector) {
    state.read(vector, 0, parameters,
               [&](std::span<const float> values) { to = std::ranges::copy(values, to).out; });
  }
  std::ranges::copy(state.scalars, scalars.begin());
  return true;
}

// A Member runs the worker on a thread of its own.
class Member {
 public:
  Member(runtime::EmbeddedWorker worker, core::ps::TrainerInfo info, core::ps::OptimizerStart start)
      : folder_(worker.folder), exchange_(std::move(info), std::move(start)) {
    worker.news = &news_;
    worker.on_samples = [this](const protocol::Lease& samples) { exchange_.leased(samples); };
    worker.on_message = [this](const protocol::Message& message) { exchange_.heard(message); };
    worker.on_state = [this](core::ps::ForScript news) { exchange_.take(std::move(news)); };
    worker.on_end = [this](const core::Stop& stop) { exchange_.end(stop); };
    thread_ = std::thread(
        [this, worker = std::move(worker)] { runtime::run_embedded_worker(worker, exchange_); });
  }
  ~Member() {
    // The main script may go on for hours, and its host may die before the model is saved.
    news_.add(core::StopRequested{
        .exit_code = ExitCode::Ok, .why = "the script has ended", .saves_cache = true});
    exchange_.leave();
    thread_.join();
  }
  void drain() {
    if (!drains_.exchange(true)) news_.add(runtime::drain_request());
  }
  void tell(core::FromScript said) { news_.add(std::move(said)); }
  // The script goes on from its training loop.
  void go_on() {
    if (runtime::take_promotion()) news_.add(core::agent::ActsAsMain{});
  }
  // The run ends with its main script, whose worker answers until the model is saved.
  script::Exchange::Answer finish(bool has_failed) {
    if (!std::exchange(has_finished_, true)) {
      is_main_ = runtime::is_main_script() == true;
      if (is_main_ || has_failed) {
        news_.add(core::agent::ScriptEnded{has_failed ? ExitCode::Failed : ExitCode::Ok});
      }
    }
    return is_main_ ? exchange_.await_end() : script::Exchange::Answer::Return;
  }
  Member(const Member&) = delete;
  Member& operator=(const Member&) = delete;

  script::Exchange& exchange() { return exchange_; }
  const std::string& folder() const { return folder_; }

 private:
  std::string folder_;
  script::Exchange exchange_;
  bool has_finished_ = false;
  bool is_main_ = false;  // The script was the main one when it finished.
  std::atomic<bool> drains_ = false;
  runtime::ScriptNews news_;
  std::thread thread_;
};

Payload payload_of(std::span<const float> numbers) {
  HeapPool pool;
  return numbers.empty() ? nullptr : copy_of(std::as_bytes(numbers), pool);
}

std::unique_ptr<Member> member;

}  // namespace

extern "C" {

int paceline_policy_join(const char* description, const float* vectors, std::size_t count,
                         char* error, std::size_t size) {
  try {
    const nlohmann::json given = parse_json<nlohmann::json>(description, kLocalJson).value();
    member = std::make_unique<Member>(
        script::worker_of(given), info_of(given),
        core::ps::OptimizerStart{payload_of({vectors, count}), given.at("scalars")});
    return 0;
  } catch (const std::exception& problem) {
    put(problem.what(), error, size);
    return 1;
  }
}

int paceline_policy_next(std::uint64_t until, std::uint64_t* batch) {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  protocol::Range positions{batch[0], batch[1]};
  const script::Exchange::Answer answer = member->exchange().next(until, positions);
  member->go_on();
  batch[0] = positions.begin;
  batch[1] = positions.count;
  return static_cast<int>(answer);
}

std::size_t paceline_policy_upcoming(std::uint64_t* batches, std::size_t most) {
  const std::vector<protocol::Range> found = member->exchange().upcoming(most);
  for (const protocol::Range& positions : found) {
    *batches++ = positions.begin;
    *batches++ = positions.count;
  }
  return found.size();
}

int paceline_policy_read(std::uint64_t offset, float* values, std::uint64_t count) {
  return member && member->exchange().read(offset, {values, count}) ? 1 : 0;
}

void paceline_policy_write(std::uint64_t offset, const float* values, std::uint64_t count) {
  if (member) member->exchange().write(offset, values, count);
}

void paceline_policy_announce(std::uint64_t offset) {
  if (member) member->exchange().announce(offset);
}

// JSON has no NaN. So a hyperparameter that is not finite gives an empty list, and fails the step.
void paceline_policy_end_step(const char* groups, double weight, float max_norm, float max_value) {
  std::vector<protocol::Hyperparameters> hyperparameters;
  for (const auto& group : parse_json<nlohmann::json>(groups, kLocalJson).value_or(nullptr))
    hyperparameters.push_back(
        {group.at("lr").get<float>(), optimizer_of(group), group.at("skipped")});
  member->exchange().end_step(std::move(hyperparameters), {weight, max_norm, max_value});
}

void paceline_policy_timing(double step_seconds, double side_seconds, double run_seconds) {
  if (member) member->tell({protocol::ScriptTiming{step_seconds, side_seconds, run_seconds}});
}

void paceline_policy_report(const char* kind, const char* text) {
  if (member) member->exchange().report({protocol::Finding::Effect::Difference, kind, text});
}

void paceline_policy_report_unchecked(const char* kind, const char* text) {
  if (member) member->tell({protocol::Finding{protocol::Finding::Effect::Unchecked, kind, text}});
}

int paceline_policy_finish(int has_failed) {
  const Watchdog::Scope alive(Watchdog::Kind::Computing);  // Nobody keeps this script waiting.
  return static_cast<int>(member->finish(has_failed != 0));
}

std::size_t paceline_policy_views(float** addresses, std::uint64_t* counts, std::size_t most) {
  const auto views = member->exchange().views();
  for (std::size_t i = 0; i < std::min(most, views.size()); ++i) {
    addresses[i] = views[i].data();
    counts[i] = views[i].size();
  }
  return views.size();
}

void paceline_policy_done() { member->exchange().done(); }

void paceline_policy_start(char* text, std::size_t size) {
  put(member->exchange().start(), text, size);
}

void paceline_policy_give_state(const script::StateBuffer* state) {
  member->tell({protocol::ScriptState{}, script::payload_in(state)});
}

script::StateBuffer* paceline_policy_first_state() {
  return script::state_buffer_of(member->exchange().take_first_state());
}

void paceline_policy_fetch_optimizer() {
  if (member) member->tell({protocol::FetchOptimizer{}});
}

int paceline_policy_optimizer(float* vectors, std::size_t count, float* scalars,
                              std::size_t scalar_count) {
  using enum script::Exchange::Answer;
  if (!member) return static_cast<int>(Over);
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  core::Checkpoint state;
  const script::Exchange::Answer answer = member->exchange().await_optimizer(state);
  if (answer == Wait) return static_cast<int>(Wait);
  const core::ps::TrainerInfo& info = member->exchange().info();
  if (answer == Over) state = saved_state(member->folder(), info);
  const bool is_copied =
      copy_optimizer(state, info.parameter_count(), {vectors, count}, {scalars, scalar_count});
  return static_cast<int>(is_copied ? Return : Over);
}

void paceline_policy_drain() {
  if (member) member->drain();
}

int paceline_policy_ending(char* why, std::size_t size, int* run_exit_code) {
  const core::Stop stop = member->exchange().ending();
  put(stop.why, why, size);
  *run_exit_code = stop.run_exit_code ? to_int(*stop.run_exit_code) : -1;
  return to_int(stop.exit_code);
}

void paceline_policy_leave() { member.reset(); }

// Tells the agent that the script has run out of memory in a pass over `samples` samples.
void paceline_out_of_memory(int to_agent, std::uint64_t samples) {
  constexpr int kTimeoutMs = 5000;
  os::write_line(to_agent, runtime::to_line(runtime::Event(core::agent::OutOfMemory{samples})),
                 kTimeoutMs);
}

// Tells the agent that the script ends with an error of its device. See core::agent::DeviceFailed.
void paceline_device_failed(int to_agent, const char* error, std::uint64_t training,
                            std::uint64_t step, std::uint64_t begin, std::uint64_t end) {
  constexpr int kTimeoutMs = 5000;
  const core::Stop stop{ExitCode::Failed, cat("its device has failed: ", error)};
  const core::agent::DeviceFailed failed{training, step, begin, end};
  os::write_line(to_agent, runtime::to_line(runtime::Event(failed)), kTimeoutMs);
  os::write_line(to_agent, runtime::to_line(runtime::Event(stop)), kTimeoutMs);
}

// Gives the agent an error of the package that has ended the script.
void paceline_refuse(int to_agent, const char* why) {
  constexpr int kTimeoutMs = 5000;
  os::write_line(to_agent, runtime::to_line(runtime::Event(runtime::Refusal{why})), kTimeoutMs);
}

// Returns 1 if this script is the main one now, and 0 if not. It returns -1 until the script has
// joined the run.
int paceline_is_main() {
  const std::optional<bool> is_main = runtime::is_main_script();
  return is_main ? static_cast<int>(*is_main) : -1;
}

// Writes the run's status as JSON. The host keeps it in `file`. Returns 0, or 1 with a message in
// `text`.
int paceline_status(const char* file, char* text, std::size_t size) {
  // The file follows the run a moment late. A script in its first step must not read "starting".
  const auto until = std::chrono::steady_clock::now() + std::chrono::seconds(2);
  const auto is_late = [&](const std::string& status) {
    return runtime::is_main_script().has_value() && std::chrono::steady_clock::now() < until &&
           report::field(parse_json_or_null(status, kLocalJson), "phase") == "starting";
  };
  auto status = store::read_file(file);
  while (status && is_late(*status)) {
    std::this_thread::sleep_for(std::chrono::milliseconds(20));  // The agent rewrites the file.
    status = store::read_file(file);
  }
  put(status.value_or("the run is not running"), text, size);
  return status ? 0 : 1;
}

}  // extern "C"
