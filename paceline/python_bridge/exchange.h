#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/core/batch_split.h"
#include "paceline/core/io.h"
#include "paceline/parameter_server/push/trainer.h"
#include "paceline/parameter_server/worker/script_state_client.h"
#include "paceline/processing/tensor_list.h"
#include "paceline/protocol/messages.h"

namespace paceline::python_bridge {

// The Exchange is the Trainer of a script under a policy. The script's thread owns the model and
// trains it. The worker's compute thread knows which batches to train, and brings the
// parameters. The two threads meet between two batches, when the script asks what comes next.
//
// core::BatchSplit says what a position of the run's stream is.
//
// Invariants:
//   (1) the model is read and written only while the script's thread is inside a call here;
//   (2) neither thread waits for the other after that one has ended;
//   (3) the worker's memory stays valid while the script copies.
class Exchange final : public parameter_server::Trainer {
 public:
  // info.dataset_size counts the positions of an epoch. `start` is the state of the script's
  // optimizer.
  explicit Exchange(parameter_server::TrainerInfo info, parameter_server::OptimizerStart start = {},
                    processing::Processor& processor = processing::serial_processor());

  // ---- for the script's thread ----

  // After Read, the script copies its model to views(). After Write, it
  // copies the model from there with store() or read(). Then it calls done(), and asks again. After
  // Wait it just asks again. Hold is like Train, but the model has exact weights, and the batch
  // needs quantized ones. When the script is about to train, it calls done(), and asks again. After
  // State, it sends the run its state, and asks again.
  enum class Answer : std::uint8_t { Wait, Train, Return, Read, Write, Over, Hold, State };

  // Waits until the script may train a batch, and gives its positions. The model then has the
  // servers' parameters. The answer is Return if they begin at `until` or later. The batch then
  // waits for the script's next loop.
  Answer next(std::uint64_t until, protocol::Range& positions) PACELINE_EXCLUDES(mutex_);
  // Returns the BatchRequest::partitions of the batch of next().
  std::vector<std::uint32_t> partitions() PACELINE_EXCLUDES(mutex_);
  // Returns up to `max_batches` batches that probably come after that of next(). It does not wait.
  std::vector<protocol::Range> upcoming(std::size_t max_batches) PACELINE_EXCLUDES(mutex_);
  // Copies some of the parameters of a Write, also during its step. Returns false at other times.
  bool read(std::uint64_t offset, std::span<float> values) PACELINE_EXCLUDES(mutex_);
  // Scatters the parameters into tensors that fit views(). Call it after Write.
  std::vector<kernels::Digest> store(std::span<const processing::TensorView> tensors)
      PACELINE_EXCLUDES(mutex_);
  // Gathers tensors into the open step's gradient, times `factor`. Outside a step, the digests have
  // only the checksums. Any thread may call this, and announce(), which works like core::OnFinal.
  std::vector<kernels::Digest> write(std::span<const processing::TensorView> tensors, float factor,
                                     float unscaling = 1) PACELINE_EXCLUDES(mutex_);
  void announce(std::uint64_t offset) PACELINE_EXCLUDES(mutex_);
  // Returns the rows of a table that the model must copy after Write. Null means all rows.
  std::optional<std::vector<std::uint32_t>> changed_rows(std::size_t table)
      PACELINE_EXCLUDES(mutex_);
  // Copies these rows of a table to `values`, [rows, columns]. Returns false outside a step.
  Result<bool> read_rows(std::size_t table, std::span<const std::int64_t> rows,
                         std::span<float> values) PACELINE_EXCLUDES(mutex_);
  // Adds `values`, [rows, columns], to the open step's gradient of a table.
  Status add_rows(std::size_t table, std::span<const std::int64_t> rows,
                  std::span<const float> values) PACELINE_EXCLUDES(mutex_);
  // The script has trained the batch of next(), and has written its whole gradient. It gives the
  // hyperparameters of each parameter group, or none if the step has failed. `took` is the
  // time that the script would also need for these samples without Paceline.
  void end_step(std::vector<protocol::Hyperparameters> hyperparameters,
                const protocol::Reduction& reduction, Duration took) PACELINE_EXCLUDES(mutex_);
  void report(protocol::Finding finding)
      PACELINE_EXCLUDES(mutex_);  // It leaves with the next push.
  // The script makes no more steps and waits for the run's end.
  Answer await_end() PACELINE_EXCLUDES(mutex_);
  // Returns the worker's memory for the flat float32 vector, in shards. It is valid until done().
  // After Write it lacks the tables, and may lie on a GPU.
  std::vector<std::span<float>> views() PACELINE_EXCLUDES(mutex_);
  void done() PACELINE_EXCLUDES(mutex_);
  // Returns where the run's first script began (protocol::Welcome::start).
  std::string start() PACELINE_EXCLUDES(mutex_);
  // Returns the state of an earlier main script once, or null. It is there before the first batch.
  Payload take_first_state() PACELINE_EXCLUDES(mutex_);
  // Waits a moment until that state has arrived, or the run has none. Returns Return then.
  Answer await_first_state() PACELINE_EXCLUDES(mutex_);
  // Returns the newest variables of the main script's loop once, or null.
  Payload take_variables() PACELINE_EXCLUDES(mutex_);
  // Waits a moment for the answer to FetchOptimizer. Returns Return with that answer, Wait or Over.
  Answer await_optimizer(core::Checkpoint& state) PACELINE_EXCLUDES(mutex_);
  // Waits a moment for the main script's rates of `step` or a later one. Returns Return with them,
  // Wait or Over.
  Answer await_rates(std::uint64_t step, protocol::LearningRates& rates) PACELINE_EXCLUDES(mutex_);
  // Returns the main script's last message of that kind. It does not wait.
  std::optional<protocol::TrainingResult> main_result() PACELINE_EXCLUDES(mutex_);
  // Returns the result of the run's audits so far. It does not wait.
  protocol::AuditResult audit_result() PACELINE_EXCLUDES(mutex_);
  // Returns protocol::Parameters::loss of the newest parameters.
  std::optional<double> loss() PACELINE_EXCLUDES(mutex_);
  // Returns why the run has ended, after the answer Over.
  core::Stop ending() PACELINE_EXCLUDES(mutex_);
  // The script will not call again, whatever the last answer asked of it.
  void leave() PACELINE_EXCLUDES(mutex_);

  // ---- for the worker's threads ----

  void leased(const protocol::Lease& samples) PACELINE_EXCLUDES(mutex_);
  void heard(const protocol::Message& message) PACELINE_EXCLUDES(mutex_);
  void take(parameter_server::ForScript news) PACELINE_EXCLUDES(mutex_);
  void end(const core::Stop& stop) PACELINE_EXCLUDES(mutex_);

  const parameter_server::TrainerInfo& info() const override { return info_; }
  void initial_parameters(std::span<float> parameters) override;
  parameter_server::OptimizerStart optimizer_start() override {
    return std::exchange(optimizer_start_, {});
  }
  void offer_exact(const std::vector<Payload>& shards) override { exact_ = shards; }
  Result<parameter_server::BatchResult> compute_gradient(
      const parameter_server::BatchRequest& batch, parameter_server::ConstShards parameters,
      parameter_server::Shards gradient) override;

 private:
  enum class Task : std::uint8_t { None, Step, Read, Write, Hold };

  // The task that follows a Write. The script's thread begins it, which saves two thread switches.
  struct Sequel {
    Task task = Task::Step;
    protocol::Range positions;
    parameter_server::Shards gradient = {};
    core::OnFinal on_final = {};
  };

  // Returns what the script must do before anything else.
  std::optional<Answer> urgent() PACELINE_REQUIRES(mutex_);
  // Waits until the script has done the task.
  void ask(Task task) PACELINE_REQUIRES(mutex_);
  // Waits until the script has copied the parameters to its model, and has done the sequel.
  void ask_after_write(parameter_server::ConstShards parameters, Sequel sequel)
      PACELINE_REQUIRES(mutex_);
  void finish(Task task) PACELINE_REQUIRES(mutex_);

  const parameter_server::TrainerInfo info_;
  const core::BatchSplit split_ = core::BatchSplit::of(info_.start);
  const std::uint64_t buffer_floats_;  // They come first in the flat vector.
  processing::Processor& processor_;
  parameter_server::OptimizerStart optimizer_start_;
  std::vector<Payload> exact_;  // Only the compute thread uses it.

  Mutex mutex_;
  Condition changed_;
  std::optional<core::Stop> over_ PACELINE_GUARDED_BY(mutex_);
  Task task_ PACELINE_GUARDED_BY(mutex_) = Task::None;
  Sequel sequel_ PACELINE_GUARDED_BY(mutex_);
  bool is_copying_ PACELINE_GUARDED_BY(mutex_) = false;  // The script uses views_.
  bool has_begun_ PACELINE_GUARDED_BY(mutex_) = false;   // The worker has the initial parameters.
  std::vector<std::span<float>> views_ PACELINE_GUARDED_BY(mutex_);
  parameter_server::Shards gradient_
      PACELINE_GUARDED_BY(mutex_);  // Empty outside a step, like on_final_.
  core::OnFinal on_final_ PACELINE_GUARDED_BY(mutex_);
  // Squared norms of the trained ranges that the script has written, by their offsets.
  std::map<std::uint64_t, double> squares_ PACELINE_GUARDED_BY(mutex_);
  // The open step's tables and their gradients. Both are empty outside a step.
  std::span<const core::Table> tables_ PACELINE_GUARDED_BY(mutex_);
  std::span<core::RowGradient> table_gradients_ PACELINE_GUARDED_BY(mutex_);
  protocol::Range positions_ PACELINE_GUARDED_BY(mutex_);              // Those of the last step.
  std::vector<std::uint32_t> partitions_ PACELINE_GUARDED_BY(mutex_);  // The same.
  std::vector<protocol::Range> leased_ PACELINE_GUARDED_BY(mutex_);
  std::string start_ PACELINE_GUARDED_BY(mutex_);
  protocol::LearningRates rates_ PACELINE_GUARDED_BY(mutex_);  // The main script's last ones.
  std::optional<protocol::TrainingResult> main_result_ PACELINE_GUARDED_BY(mutex_);
  protocol::AuditResult audit_result_ PACELINE_GUARDED_BY(mutex_) = protocol::AuditResult::None;
  std::optional<double> loss_ PACELINE_GUARDED_BY(mutex_);
  parameter_server::ForScript news_ PACELINE_GUARDED_BY(mutex_);
  parameter_server::BatchResult last_ PACELINE_GUARDED_BY(mutex_);
};

}  // namespace paceline::python_bridge
