// This library gives the Python package a worker behind a C interface, so one build serves every
// version of Python and PyTorch. A process takes part in one run.

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <exception>
#include <memory>
#include <span>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <nlohmann/json.hpp>
#include <sys/eventfd.h>

#include "paceline/base/finite.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/core/push/push.h"
#include "paceline/runtime/control_service.h"
#include "paceline/runtime/process.h"
#include "paceline/runtime/role_process.h"
#include "paceline/trainers/embedded/exchange.h"

namespace {

using namespace paceline;

// [{"name": "conv.weight", "shape": [3, 3], "is_buffer": false, "aliases": [], "group": 0}, ...]
std::vector<Tensor> tensors_of(const nlohmann::json& list) {
  std::vector<Tensor> tensors;
  for (const nlohmann::json& each : list) {
    tensors.push_back({.name = each.at("name"),
                       .shape = each.at("shape"),
                       .kind = each.at("is_buffer") ? TensorKind::Buffer : TensorKind::Trained,
                       .aliases = each.at("aliases"),
                       .group = each.at("group")});
  }
  return tensors;
}

// [{"name": "sgd", "momentum": 0.9}, ...]: of each group of parameters
std::vector<protocol::OptimizerConfig> optimizer_configs_of(const nlohmann::json& list) {
  std::vector<protocol::OptimizerConfig> optimizer_configs;
  for (const nlohmann::json& each : list) {
    const optim::OptimizerConfig usual;
    optimizer_configs.push_back(
        core::to_protocol({.name = each.at("name"),
                           .momentum = each.value("momentum", usual.momentum),
                           .nesterov = each.value("nesterov", usual.nesterov),
                           .weight_decay = each.value("weight_decay", usual.weight_decay),
                           .beta1 = each.value("beta1", usual.beta1),
                           .beta2 = each.value("beta2", usual.beta2),
                           .eps = each.value("eps", usual.eps)}));
  }
  return optimizer_configs;
}

class Member {
 public:
  Member(runtime::EmbeddedWorker worker, std::shared_ptr<script::Exchange> exchange)
      : exchange_(std::move(exchange)) {
    worker.leave = leave_.get();
    worker.drain = drain_.get();
    worker.script_ended = script_ended_.get();
    worker.retire = retire_.get();
    worker.on_samples = [this](const protocol::Lease& samples) { exchange_->leased(samples); };
    worker.on_message = [this](const protocol::Message& message) { exchange_->heard(message); };
    worker.on_end = [this](const core::Stop& stop) { exchange_->end(stop); };
    thread_ = std::thread(
        [this, worker = std::move(worker)] { runtime::run_embedded_worker(worker, *exchange_); });
  }
  ~Member() {
    signal(leave_);
    exchange_->leave();
    thread_.join();
  }
  void drain() { signal(drain_); }
  void retire(bool pushes) {
    pushes ? exchange_->decline_steps() : exchange_->withhold_model();
    signal(retire_,
           pushes ? runtime::EmbeddedWorker::kPushesSteps : runtime::EmbeddedWorker::kDropsSteps);
  }
  void end_script(int exit_code) { signal(script_ended_, 1 + static_cast<eventfd_t>(exit_code)); }
  Member(const Member&) = delete;
  Member& operator=(const Member&) = delete;

  script::Exchange& exchange() { return *exchange_; }

 private:
  static void signal(const runtime::Fd& event, eventfd_t value = 1) {
    eventfd_write(event.get(), value);
  }

  std::shared_ptr<script::Exchange> exchange_;
  runtime::Fd leave_{eventfd(0, EFD_CLOEXEC)};
  runtime::Fd drain_{eventfd(0, EFD_CLOEXEC)};
  runtime::Fd script_ended_{eventfd(0, EFD_CLOEXEC)};
  runtime::Fd retire_{eventfd(0, EFD_CLOEXEC)};
  std::thread thread_;
};

Payload payload_of(std::span<const float> numbers) {
  if (numbers.empty()) return nullptr;
  const MutablePayload payload = HeapPool().take(numbers.size_bytes());
  std::ranges::copy(numbers, floats(payload).begin());
  return payload;
}

std::unique_ptr<Member> member;

void put(const std::string& text, char* to, std::size_t size) {
  const std::size_t length = std::min(text.size(), size - 1);
  std::memcpy(to, text.data(), length);
  to[length] = '\0';
}

}  // namespace

extern "C" {

// Makes this process a worker of the run in `folder`. `tensors` and `optimizer_configs` are JSON as
// above, and `optimizer_configs` is empty for local steps. core::TrainerInfo has most other
// arguments, and a negative `local_steps` leaves the choice to the run. `vectors` and `scalars` are
// a core::OptimizerStart. Returns 0, or 1 with a message in `error`.
int paceline_join(const char* folder, std::uint32_t index, std::uint32_t local, int from_launcher,
                  int to_launcher, const char* tensors, const char* optimizer_configs,
                  std::uint64_t batches, std::uint64_t reads_ahead, const char* untrained,
                  const char* policy, std::int64_t local_steps, const char* start,
                  std::uint64_t max_steps, const float* vectors, std::size_t vector_count,
                  const float* scalars, std::size_t scalar_count, char* error, std::size_t size) {
  try {
    const auto exchange = std::make_shared<script::Exchange>(
        core::TrainerInfo{
            .tensors = tensors_of(parse_json<nlohmann::json>(tensors, kLocalJson).value()),
            .dataset_size = batches,
            .reads_ahead = reads_ahead,
            .untrained = untrained,
            .optimizer_configs = optimizer_configs_of(
                parse_json<nlohmann::json>(optimizer_configs, kLocalJson).value()),
            .policy = policy,
            .local_steps =
                local_steps < 0 ? std::nullopt : std::optional<std::uint64_t>(local_steps),
            .start = start,
            .max_steps = max_steps,
            .keeps_optimizer = true},
        core::OptimizerStart{payload_of({vectors, vector_count}),
                             {scalars, scalars + scalar_count}});
    member = std::make_unique<Member>(runtime::EmbeddedWorker{.folder = folder,
                                                              .index = index,
                                                              .local = local,
                                                              .from_launcher = from_launcher,
                                                              .to_launcher = to_launcher},
                                      exchange);
    return 0;
  } catch (const std::exception& problem) {
    put(problem.what(), error, size);
    return 1;
  }
}

// The answers are those of exchange.h, as numbers.
int paceline_next_batch(std::uint64_t epoch, int restarts, std::uint64_t* batch) {
  return static_cast<int>(member->exchange().next_batch(epoch, restarts != 0, *batch));
}
int paceline_next_step(std::uint64_t* epoch) {
  return static_cast<int>(member->exchange().next_step(*epoch));
}
// Writes the addresses and sizes of at most `most` views (Exchange::views). Returns how many exist.
std::size_t paceline_views(float** at, std::uint64_t* counts, std::size_t most) {
  const auto views = member->exchange().views();
  for (std::size_t i = 0; i < std::min(most, views.size()); ++i) {
    at[i] = views[i].data();
    counts[i] = views[i].size();
  }
  return views.size();
}
// Copies to or from a view. Returns 1 if all values are finite.
int paceline_copy(const float* from, float* to, std::size_t count) {
  return copy_finite({from, count}, {to, count}) ? 1 : 0;
}
// A gradient comes with its learning rates (Exchange::copied).
void paceline_copied(const float* rates, std::size_t count) {
  member->exchange().copied({rates, rates + count});
}
// These two pass the optimizer's state to the worker and back, in the script's own format. The
// returned state is valid until paceline_copied().
void paceline_give(const char* state, std::size_t size) {
  member->exchange().give(std::as_bytes(std::span(state, size)));
}
const std::byte* paceline_state(std::size_t* size) {
  const Payload state = member->exchange().state();
  *size = size_of(state);
  return state ? state->bytes().data() : nullptr;
}
void paceline_stepped() { member->exchange().stepped(); }
int paceline_is_cancelled() { return member && member->exchange().is_cancelled() ? 1 : 0; }
std::uint64_t paceline_begun() { return member->exchange().begun(); }
// Returns the version of the merged model that the script has, or gets next.
std::uint64_t paceline_version() { return member->exchange().version(); }
// Writes where the run's first script began. That is known once a step has begun.
void paceline_start(char* text, std::size_t size) { put(member->exchange().start(), text, size); }

// After the answer Over, this writes the reason and returns the exit code.
int paceline_ending(char* why, std::size_t size) {
  const core::Stop stop = member->exchange().ending();
  put(stop.why, why, size);
  return to_int(stop.exit_code);
}
// Once an answer was Over, this returns the exit code of the whole run, or -1 if the run goes on.
int paceline_run_exit_code() {
  const std::optional<ExitCode> code = member->exchange().ending().run_exit_code;
  return code ? to_int(*code) : -1;
}

// Writes the status of the run in `folder` as JSON. With `saves`, the run also writes a checkpoint.
// Returns 0, or 1 with a message in `text`.
int paceline_status(const char* folder, int saves, char* text, std::size_t size) {
  const auto key = runtime::read_join_token({folder});
  const auto status = key ? runtime::ask_for_status(*key, saves != 0) : fail(key.error());
  put(status ? status->dump() : to_string(status.error()), text, size);
  return status ? 0 : 1;
}

// This worker is to leave the run after the step that it is in.
void paceline_drain() {
  if (member) member->drain();
}
// The script makes no more local steps. pushes: the worker pushes the last ones, while the script
// calls paceline_await_end().
void paceline_retire(int pushes) { member->retire(pushes != 0); }
// The script has ended. exit_code: 0 or 4. The run ends with its first script, whose worker answers
// until the model is saved. The other scripts call this only after an exception.
void paceline_end_script(int exit_code) { member->end_script(exit_code); }
int paceline_await_end() { return static_cast<int>(member->exchange().await_end()); }
void paceline_leave() { member.reset(); }

}  // extern "C"
