#pragma once

#include <cstdint>
#include <optional>
#include <span>

#include "paceline/parameter_server/push/model_trainer.h"
#include "tests/sim/scenario.h"

namespace paceline::sim {

// This Trainer behaves as a PyTorch script behind python_bridge does:
//   (1) a position of the run's stream is a whole batch, or a sample of a split one;
//   (2) it has its own learning rate, and the servers apply its optimizer;
//   (3) it begins a batch only when its loader has read ahead, or has nothing more to wait for;
//   (4) it ends by itself, and computes nothing from then on.
// A real script blocks inside the Trainer's calls. Virtual time cannot block, so the cluster asks
// can_begin() and ends_before() first.
class Script final : public parameter_server::Trainer {
 public:
  // The scenario has a script. The scenario and the source outlive this object.
  Script(const TestScenario& scenario, std::uint32_t rank, core::GradientSource& source);

  // `lease` is the newest one that the worker has.
  bool can_begin(std::uint64_t position, const protocol::Lease& lease) const;
  bool ends_before(std::uint64_t position) const;
  void end() { has_ended_ = true; }
  bool has_ended() const { return has_ended_; }

  const parameter_server::TrainerInfo& info() const override { return info_; }
  void initial_parameters(std::span<float> parameters) override;
  Result<parameter_server::BatchResult> compute_gradient(
      const parameter_server::BatchRequest& batch, parameter_server::ConstShards parameters,
      parameter_server::Shards gradient) override;

 private:
  const ScriptOptions& options_;
  std::optional<std::uint64_t> breaks_after_;
  parameter_server::ModelTrainer trainer_;
  parameter_server::TrainerInfo info_;
  std::uint64_t trained_ = 0;  // batches
  bool has_ended_ = false;
};

// Configures the run as `paceline run` does, with the scenario's optimizer as the script's own.
void run_as_script(TestScenario& scenario, ScriptOptions script);

}  // namespace paceline::sim
