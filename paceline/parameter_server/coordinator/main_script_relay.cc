#include "paceline/parameter_server/coordinator/main_script_relay.h"

#include <algorithm>

namespace paceline::parameter_server {

void MainScriptRelay::take(WorkerId worker, const protocol::LearningRates& rates) {
  if (worker == roster_.machines().main()) send_to_others(worker, rates);
}

void MainScriptRelay::take(WorkerId worker, const protocol::TrainingResult& result) {
  if (worker != roster_.machines().main()) {
    steps_[worker] = result.step;
    return;
  }
  send_to_others(worker, result);
  const auto has_weights = [&](WorkerId other) {
    const auto found = steps_.find(other);
    return other == worker || (found != steps_.end() && found->second >= result.step);
  };
  if (result.is_final && std::ranges::all_of(roster_.members(), has_weights))
    out_.send(worker_node(worker), result);
}

void MainScriptRelay::take(WorkerId worker, const protocol::Decisions& decisions,
                           const Payload& variables) {
  if (worker != roster_.machines().main()) return;
  variables_ = variables;
  send_to_others(worker, decisions, variables);
}

void MainScriptRelay::greet(WorkerId worker) {
  if (variables_) out_.send(worker_node(worker), protocol::Decisions{}, variables_);
}

void MainScriptRelay::send_to_others(WorkerId main, const protocol::Message& message,
                                     const Payload& payload) {
  for (const WorkerId other : roster_.members()) {
    if (other != main) out_.send(worker_node(other), message, payload);
  }
}

}  // namespace paceline::parameter_server
