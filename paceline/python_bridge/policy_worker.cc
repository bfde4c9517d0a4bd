#include "paceline/python_bridge/policy_worker.h"

#include <algorithm>
#include <utility>

#include "paceline/parameter_server/data_set.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/python_bridge/description.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/runtime/worker/watchdog.h"
#include "paceline/store/checkpoint.h"

namespace paceline::python_bridge {
namespace {

using runtime::Watchdog;

parameter_server::TrainerInfo info_of(const nlohmann::json& description) {
  parameter_server::TrainerInfo info{.tensors = tensors_of(description),
                                     .dataset_size = description.at("epoch_positions"),
                                     .reads_ahead = description.at("reads_ahead"),
                                     .untrained = description.at("untrained"),
                                     .start = description.at("start").dump(),
                                     .max_steps = description.at("last_step")};
  info.profile = profile_of(description);
  info.memory = memory_of(description);
  info.device = device_of(description);
  info.has_script_state = true;
  info.audits = description.at("audits");
  if (const nlohmann::json& data = description.at("data_set"); !data.is_null()) {
    protocol::DataSet set{{data.at("sizes"), data.at("held"), data.at("names")}};
    for (const nlohmann::json& total : data.at("totals"))
      set.totals.push_back({total.at(0), total.at(1), total.at(2)});
    info.inputs = parameter_server::data_set_text(set);
    if (set.partitions.sizes.size() > 1) info.partitions = set.partitions;
  }
  return info;
}

// Returns the newest checkpoint of the run on this machine, in the order of the script's tensors.
// The result has no shards if there is none.
core::Checkpoint saved_state(const std::string& folder, const parameter_server::TrainerInfo& info) {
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

}  // namespace

Result<std::unique_ptr<PolicyWorker>> PolicyWorker::join(
    const std::string& description, const std::vector<protocol::Hyperparameters>& groups,
    std::span<const float> vectors) {
  return with_description(
      description, [&](const nlohmann::json& given) -> Result<std::unique_ptr<PolicyWorker>> {
        parameter_server::TrainerInfo info = info_of(given);
        for (const protocol::Hyperparameters& group : groups)
          info.optimizer_configs.push_back(group.optimizer);
        HeapPool pool;
        const Payload state = vectors.empty() ? nullptr : copy_of(std::as_bytes(vectors), pool);
        return std::make_unique<PolicyWorker>(
            worker_of(given), std::move(info),
            parameter_server::OptimizerStart{state, given.at("scalars")});
      });
}

PolicyWorker::PolicyWorker(runtime::EmbeddedWorker worker, parameter_server::TrainerInfo info,
                           parameter_server::OptimizerStart start)
    : folder_(worker.folder),
      exchange_(std::move(info), std::move(start), runtime::live_processor()) {
  if (!exchange_.info().partitions.sizes.empty()) news_.add(cluster::HoldsPartitions{});
  worker.news = &news_;
  worker.on_samples = [this](const protocol::Lease& samples) { exchange_.leased(samples); };
  worker.on_message = [this](const protocol::Message& message) { exchange_.heard(message); };
  worker.on_state = [this](parameter_server::ForScript news) { exchange_.take(std::move(news)); };
  worker.on_end = [this](const core::Stop& stop) { exchange_.end(stop); };
  thread_ = std::thread(
      [this, worker = std::move(worker)] { runtime::run_embedded_worker(worker, exchange_); });
}

void PolicyWorker::leave() {
  if (has_left_.exchange(true)) return;
  // The main script may go on for hours, and its host may die before the model is saved.
  news_.add(core::StopRequested{
      .exit_code = ExitCode::Ok, .why = "the script has ended", .saves_cache = true});
  exchange_.leave();
  thread_.join();
}

std::pair<Exchange::Answer, protocol::Range> PolicyWorker::next(std::uint64_t until) {
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  const Exchange::Answer answer = exchange_.next(until, batch_);
  if (runtime::take_promotion()) news_.add(cluster::ActsAsMain{});
  return {answer, batch_};
}

void PolicyWorker::drain() {
  if (!has_left_ && !drains_.exchange(true)) news_.add(runtime::drain_request());
}

void PolicyWorker::tell(core::FromScript said) {
  if (!has_left_) news_.add(std::move(said));
}

Status PolicyWorker::state_facts(const std::string& description) {
  return with_description(description, [&](const nlohmann::json& given) -> Status {
    tell({protocol::StepFacts{profile_of(given)}});
    return {};
  });
}

// The run ends with its main script, whose worker answers until the model is saved.
Exchange::Answer PolicyWorker::finish(bool has_failed) {
  const Watchdog::Scope alive(Watchdog::Kind::Computing);  // Nobody keeps this script waiting.
  if (!std::exchange(has_finished_, true)) {
    is_main_ = runtime::is_main_script() == true;
    if (is_main_ || has_failed) {
      news_.add(cluster::ScriptEnded{has_failed ? ExitCode::Failed : ExitCode::Ok});
    }
  }
  return is_main_ ? exchange_.await_end() : Exchange::Answer::Return;
}

Exchange::Answer PolicyWorker::await_optimizer(std::span<float> vectors, std::span<float> scalars) {
  using enum Exchange::Answer;
  if (has_left_) return Over;
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  core::Checkpoint state;
  const Exchange::Answer answer = exchange_.await_optimizer(state);
  if (answer == Wait) return Wait;
  if (answer == Over) state = saved_state(folder_, exchange_.info());
  return copy_optimizer(state, exchange_.info().parameter_count(), vectors, scalars) ? Return
                                                                                     : Over;
}

Exchange::Answer PolicyWorker::await_parameters(std::span<float> parameters) {
  using enum Exchange::Answer;
  if (has_left_ || parameters.size() != exchange_.info().parameter_count()) return Over;
  const Watchdog::Scope waiting(Watchdog::Kind::Waiting);
  core::Checkpoint state;
  if (const auto answer = exchange_.await_optimizer(state); answer != Return) return answer;
  const auto has_parameters = [](const core::Checkpoint::Shard& shard) {
    return shard.vectors() > 0;
  };
  if (!std::ranges::all_of(state.shards, has_parameters)) return Over;
  float* to = parameters.data();
  state.read(0, 0, parameters.size(),
             [&](std::span<const float> values) { to = std::ranges::copy(values, to).out; });
  return Return;
}

}  // namespace paceline::python_bridge
