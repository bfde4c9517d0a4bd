#include "paceline/runtime/backend.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::runtime {
namespace {

// Returns null unless a worker introduces itself with this input.
std::optional<Backend> wanted_backend(const core::Input& input) {
  const auto* received = std::get_if<core::Received>(&input);
  if (received == nullptr || received->from.role != Role::Worker) return std::nullopt;
  if (std::holds_alternative<protocol::Enroll>(received->message)) return Backend::Lockstep;
  if (std::holds_alternative<protocol::Join>(received->message)) return Backend::Policy;
  return std::nullopt;
}

core::Outputs refuse(NodeId worker, Backend of_run) {
  const std::string why =
      of_run == Backend::Lockstep
          ? "the run began with split batches, but this script asks for whole batches. Add "
            "--split-batches on, and leave `sync` and `split_batches` out of prepare()"
          : "the run began with whole batches under a policy, but this script asks for split "
            "batches. Add --split-batches off, and leave `split_batches` out of prepare()";
  return {core::Log{core::Level::Warning, cat(to_string(worker), " may not join: ", why)},
          core::Send{worker, protocol::Expelled{0, why}, nullptr}};
}

}  // namespace

BackendSwitch::BackendSwitch(Options options, BufferPool& pool)
    : backend_(options.backend), budget_(options.with_policy.samples) {
  if (backend_ == Backend::Policy) {
    policy_.emplace(std::move(options.with_policy), std::move(options.policy));
    return;
  }
  lockstep_.emplace(std::move(options.lockstep), pool);
  if (backend_) return;
  policy_options_ = std::move(options.with_policy);
  sync_policy_ = std::move(options.policy);
}

core::Outputs BackendSwitch::step(Time now, const core::Input& input) {
  const std::optional<Backend> wanted = wanted_backend(input);
  if (wanted && backend_ && wanted != backend_) {
    return refuse(std::get<core::Received>(input).from, *backend_);
  }
  if (!backend_ && wanted && may_decide(std::get<core::Received>(input).from))
    return decide(now, *wanted, input);
  if (!backend_) remember(input);
  return policy_ ? policy_->step(now, input) : step_lockstep(now, input);
}

// Otherwise a machine that joins early could make the run refuse its owner's script.
bool BackendSwitch::may_decide(NodeId worker) const {
  const core::Machines machines(policy_options_.machines, policy_options_.workers);
  return machines.is_local({worker.index}) || policy_options_.history.term > 0;
}

core::Outputs BackendSwitch::decide(Time now, Backend backend, const core::Input& input) {
  backend_ = backend;
  core::Outputs outputs = backend == Backend::Policy ? switch_to_policy(now) : core::Outputs{};
  std::ranges::move(step(now, input), std::back_inserter(outputs));
  for (const auto& [node, introduction] : std::exchange(linked_, {})) {
    // The lockstep coordinator has kept the workers of its own kind.
    if (!introduction || (lockstep_ && wanted_backend(*introduction) == backend)) continue;
    std::ranges::move(step(now, *introduction), std::back_inserter(outputs));
  }
  return outputs;
}

// The script decides how long it trains, unless the configuration has a budget.
core::Outputs BackendSwitch::step_lockstep(Time now, const core::Input& input) {
  core::Outputs outputs = lockstep_->step(now, input);
  if (budget_ > 0 && stats().phase == core::Phase::Training && stats().samples.applied >= budget_) {
    const core::StopRequested stop{ExitCode::Ok, "the budget is trained"};
    for (core::Output& output : lockstep_->step(now, stop)) outputs.push_back(std::move(output));
  }
  return outputs;
}

void BackendSwitch::remember(const core::Input& input) {
  if (const auto* changed = std::get_if<core::MachinesChanged>(&input)) {
    policy_options_.machines = changed->machines;
  }
  if (const auto* up = std::get_if<core::PeerUp>(&input)) linked_[up->node].reset();
  if (wanted_backend(input)) linked_[std::get<core::Received>(input).from] = input;
  if (const auto* down = std::get_if<core::PeerDown>(&input)) linked_.erase(down->node);
  const auto* died = std::get_if<core::ProcessDied>(&input);
  if (died) deaths_[died->node] = *died;
}

core::Outputs BackendSwitch::switch_to_policy(Time now) {
  lockstep_.reset();
  policy_.emplace(std::move(policy_options_), std::move(sync_policy_));
  core::Outputs outputs;
  policy_->step(now, core::Started{}, outputs);
  for (const auto& [node, died] : deaths_) policy_->step(now, died, outputs);
  for (const auto& [node, introduction] : linked_) policy_->step(now, core::PeerUp{node}, outputs);
  return outputs;
}

}  // namespace paceline::runtime
