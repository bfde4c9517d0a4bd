#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/core/io.h"
#include "paceline/core/push/trainer.h"
#include "paceline/protocol/messages.h"

namespace paceline::script {

// The Exchange is the Trainer of a user's script. The script's thread owns the model and trains it.
// The worker's compute thread knows which batches to train, and brings the merged models. The two
// threads meet between two batches, when the script asks what comes next.
//
// Each position of the run's stream is one batch of the script's loader, whatever its size.
//
// Invariants:
//   (1) the model is read and written only while the script's thread is inside a call here;
//   (2) neither thread waits for the other after that one has ended;
//   (3) the worker's memory stays valid while the script copies.
class Exchange final : public core::Trainer {
 public:
  // info.dataset_size counts the batches of an epoch. `start` is the state of the script's
  // optimizer, if the servers apply that optimizer.
  explicit Exchange(core::TrainerInfo info, core::OptimizerStart start = {});

  // ---- for the script's thread ----

  // After Read or Gradient, the script copies its model or gradient to views(). After Write, it
  // copies the model from there. After Fetch, it calls give() with its optimizer's state. After
  // Restore, it takes that state from state(). Then it calls copied(), and asks again.
  enum class Answer : std::uint8_t { Yes, No, Read, Write, Over, Gradient, Late, Fetch, Restore };

  // Gives the position of the next batch for the loader, which may read far ahead of the training.
  // No means that the epoch has no more batches for this worker. Late means that the script must
  // first train a batch that it has read. With `restarts`, a new loop begins, and the loader gets
  // the untrained batches again.
  Answer next_batch(std::uint64_t epoch, bool restarts, std::uint64_t& batch)
      PACELINE_EXCLUDES(mutex_);
  // Waits until the script may train the next batch, and gives that batch's epoch. The model then
  // contains all earlier merges. After Late, the script asks again.
  Answer next_step(std::uint64_t& epoch) PACELINE_EXCLUDES(mutex_);
  // The script has ended. It declines the current step and all later ones.
  void decline_steps() PACELINE_EXCLUDES(mutex_);
  // The script has ended with a model that must not be pushed, so read_model() copies nothing.
  void withhold_model() PACELINE_EXCLUDES(mutex_);
  // The script makes no more steps and waits for the run's end. After Late, it asks again.
  Answer await_end() PACELINE_EXCLUDES(mutex_);
  // Returns the worker's memory for the flat float32 vector, in shards. It is valid until copied().
  std::vector<std::span<float>> views() PACELINE_EXCLUDES(mutex_);
  // A gradient comes with the learning rate of each parameter group, or with none if it is not
  // finite.
  void copied(std::vector<float> rates = {}) PACELINE_EXCLUDES(mutex_);
  // The state has the script's own format. It is empty if the optimizer has none.
  void give(std::span<const std::byte> state) PACELINE_EXCLUDES(mutex_);
  Payload state() PACELINE_EXCLUDES(mutex_);
  // The script has trained the batch of next_step().
  void stepped() PACELINE_EXCLUDES(mutex_);
  // Returns true if nobody waits for the gradient of this batch any more.
  bool is_cancelled() PACELINE_EXCLUDES(mutex_);
  // Estimates how many batches all workers together have begun.
  std::uint64_t begun() PACELINE_EXCLUDES(mutex_);
  // Returns the version of the newest merged model that has arrived.
  Version version() PACELINE_EXCLUDES(mutex_);
  // Returns where the run's first script began (protocol::Welcome::start).
  std::string start() PACELINE_EXCLUDES(mutex_);
  // Returns why the run has ended, after the answer Over.
  core::Stop ending() PACELINE_EXCLUDES(mutex_);
  // The script will not call again, whatever the last answer asked of it.
  void leave() PACELINE_EXCLUDES(mutex_);

  // ---- for the worker's threads ----

  void leased(const protocol::Lease& samples) PACELINE_EXCLUDES(mutex_);
  void heard(const protocol::Message& message) PACELINE_EXCLUDES(mutex_);
  void end(const core::Stop& stop) PACELINE_EXCLUDES(mutex_);

  const core::TrainerInfo& info() const override { return info_; }
  void initial_parameters(std::span<float> parameters) override;
  core::OptimizerStart optimizer_start() override { return std::exchange(optimizer_start_, {}); }
  Result<core::BatchResult> compute_gradient(const core::BatchRequest& batch,
                                             core::ConstShards parameters,
                                             core::Shards gradient) override;
  Status reset_optimizer(const core::LocalOptimizer&) override { return {}; }
  void load_model(core::Shards model) override { copy(Task::Write, model); }
  Result<core::BatchResult> local_step(const core::BatchRequest& batch, float) override {
    return step(batch);
  }
  void read_model(core::Shards model) override { copy(Task::Read, model); }
  Payload read_optimizer() override;
  void write_optimizer(const Payload& state) override;

 private:
  using Clock = std::chrono::steady_clock;
  enum class Task : std::uint8_t { None, Step, Read, Write, Gradient, Fetch, Restore };

  // Returns what the script must do before anything else.
  std::optional<Answer> urgent() PACELINE_REQUIRES(mutex_);
  // The script's waiting time runs from its first question to the answer that lets it continue.
  void begin_to_wait() PACELINE_REQUIRES(mutex_);
  Answer go_on(Answer answer) PACELINE_REQUIRES(mutex_);
  // Waits until the script has done the task.
  void ask(Task task) PACELINE_REQUIRES(mutex_);
  Result<core::BatchResult> step(const core::BatchRequest& batch) PACELINE_EXCLUDES(mutex_);
  void copy(Task task, core::Shards views) PACELINE_EXCLUDES(mutex_);
  void finish(Task task) PACELINE_REQUIRES(mutex_);
  std::optional<std::uint64_t> position_at(std::uint64_t index) const PACELINE_REQUIRES(mutex_);

  const core::TrainerInfo info_;
  const std::uint64_t batches_;  // An epoch has this many, and at least 1.
  core::OptimizerStart optimizer_start_;

  Mutex mutex_;
  Condition changed_;
  std::optional<core::Stop> over_ PACELINE_GUARDED_BY(mutex_);
  Task task_ PACELINE_GUARDED_BY(mutex_) = Task::None;
  bool is_copying_ PACELINE_GUARDED_BY(mutex_) = false;  // The script uses views_.
  bool has_begun_ PACELINE_GUARDED_BY(mutex_) = false;   // The worker has the initial parameters.
  bool is_dropped_ PACELINE_GUARDED_BY(mutex_) = false;  // The script cannot make the last step.
  bool withholds_ PACELINE_GUARDED_BY(mutex_) = false;
  bool is_initial_ PACELINE_GUARDED_BY(mutex_) = false;  // New servers need this Read in any case.
  bool declines_ PACELINE_GUARDED_BY(mutex_) = false;
  std::vector<std::span<float>> views_ PACELINE_GUARDED_BY(mutex_);
  std::vector<float> rates_ PACELINE_GUARDED_BY(mutex_);
  Payload state_ PACELINE_GUARDED_BY(mutex_);  // The optimizer's state passes through here.
  std::uint64_t position_ PACELINE_GUARDED_BY(mutex_) = 0;  // The last step has this batch.
  const std::atomic<bool>* cancelled_ PACELINE_GUARDED_BY(mutex_) = nullptr;  // A step sets it.
  std::optional<protocol::Lease> lease_ PACELINE_GUARDED_BY(mutex_);
  Version version_ PACELINE_GUARDED_BY(mutex_) = 0;
  std::string start_ PACELINE_GUARDED_BY(mutex_);
  // The loader has read this many batches of the worker's incarnation.
  std::uint64_t read_ PACELINE_GUARDED_BY(mutex_) = 0;
  // The script began the last step at this time. It may have done other work before.
  std::optional<Clock::time_point> began_ PACELINE_GUARDED_BY(mutex_);
  std::optional<Clock::time_point> waits_since_ PACELINE_GUARDED_BY(mutex_);
  Duration waited_ PACELINE_GUARDED_BY(mutex_){};  // The script waited this long since began_.
  core::BatchResult last_ PACELINE_GUARDED_BY(mutex_);
};

}  // namespace paceline::script
