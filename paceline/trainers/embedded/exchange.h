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
#include "paceline/core/worker/gradient_source.h"
#include "paceline/protocol/messages.h"

namespace paceline::script {

// Between a user's script and the worker in its process. The script has the model and trains it;
// the worker knows which batches are to be trained, and brings the merged models. They meet between
// two batches, when the script asks what comes next.
//
// A batch of the script's loader is one sample of the run, whatever is in it.
//
// Invariants:
//   (1) the model is read and written only while the script's thread asks here;
//   (2) nobody waits for a side that has ended;
//   (3) the worker's memory stays while the script copies.
class Exchange final : public core::GradientSource, public core::OwnSteps {
 public:
  // batches: in an epoch. start: of the script's optimizer, if the servers are to apply it.
  Exchange(std::vector<Tensor> tensors, std::uint64_t batches, core::OptimizerStart start = {});

  // ---- for the script's thread ----

  // Read, Write, Gradient: copy the model, or the gradient, to places(), or the model from there.
  // Keep, Restore: give() the state of the optimizer, or take it from state().
  // Then call copied(), and ask again.
  enum class Answer : std::uint8_t { Yes, No, Read, Write, Over, Gradient, Late, Keep, Restore };

  // The next batch that the loader is to read, counted from 0 in the whole run. It may be read long
  // before it is trained. No: the epoch has no more for this worker. Late: none for now; a batch
  // that was read may have to be trained before there are more. restarts: a new loop begins, and
  // what was read but not trained is read again.
  Answer next_batch(std::uint64_t epoch, bool restarts, std::uint64_t& batch)
      PACELINE_EXCLUDES(mutex_);
  // Waits until the next batch is to be trained. All that was merged before is in the model then.
  // epoch: the batch's. Late: it goes on waiting, ask again.
  Answer next_step(std::uint64_t& epoch) PACELINE_EXCLUDES(mutex_);
  // The script has ended: it declines the step that has begun, and all later ones.
  void decline_steps() PACELINE_EXCLUDES(mutex_);
  // The script has ended with a model that must not be pushed: read() copies nothing any more.
  void withhold_model() PACELINE_EXCLUDES(mutex_);
  // The script makes no more steps. Late: the run goes on, ask again.
  Answer await_end() PACELINE_EXCLUDES(mutex_);
  // The worker's own memory: the flat vector, float32, in shards. Valid until copied().
  std::vector<std::span<float>> places() PACELINE_EXCLUDES(mutex_);
  // rates: of a gradient, as OwnSteps::gradient() returns them.
  void copied(std::vector<float> rates = {}) PACELINE_EXCLUDES(mutex_);
  // In the script's own format; nothing: it has none.
  void give(std::span<const std::byte> state) PACELINE_EXCLUDES(mutex_);
  Payload state() PACELINE_EXCLUDES(mutex_);
  // The batch of next_step() is trained.
  void stepped() PACELINE_EXCLUDES(mutex_);
  // Nobody waits for the gradient of this batch any more.
  bool is_cancelled() PACELINE_EXCLUDES(mutex_);
  // Batches that all workers have begun, about.
  std::uint64_t begun() PACELINE_EXCLUDES(mutex_);
  Version version() PACELINE_EXCLUDES(mutex_);    // of the newest merged model that has come
  std::string start() PACELINE_EXCLUDES(mutex_);  // as protocol::Welcome
  core::Stop ending() PACELINE_EXCLUDES(mutex_);  // once an answer was Over
  // The script asks no more, whatever it was told to do.
  void leave() PACELINE_EXCLUDES(mutex_);

  // ---- for the worker's threads ----

  void leased(const protocol::Lease& samples) PACELINE_EXCLUDES(mutex_);
  void heard(const protocol::Message& message) PACELINE_EXCLUDES(mutex_);
  void end(const core::Stop& stop) PACELINE_EXCLUDES(mutex_);

  std::uint64_t parameter_count() const override { return count_; }
  std::vector<Tensor> tensors() const override { return tensors_; }
  void initial_parameters(std::span<float> parameters) override;
  core::OptimizerStart optimizer_start() override { return std::exchange(optimizer_start_, {}); }
  Result<core::GradientResult> gradient(const core::GradientTask& task) override;
  core::OwnSteps* own_steps() override { return this; }
  Result<core::GradientResult> step(std::uint64_t begin, std::uint64_t count,
                                    const std::atomic<bool>& cancelled) override;
  void read(const std::vector<std::span<float>>& model) override;
  void write(const std::vector<std::span<const float>>& model) override;
  std::vector<float> gradient(const std::vector<std::span<float>>& gradient) override;
  Payload optimizer() override;
  void set_optimizer(const Payload& state) override;

 private:
  using Clock = std::chrono::steady_clock;
  enum class Task : std::uint8_t { None, Step, Read, Write, Gradient, Keep, Restore };

  // What the script has to do before anything else.
  std::optional<Answer> urgent() PACELINE_REQUIRES(mutex_);
  // The script waits from the first question to the answer that lets it go on.
  void begin_to_wait() PACELINE_REQUIRES(mutex_);
  Answer go_on(Answer answer) PACELINE_REQUIRES(mutex_);
  // Waits until the script has done it.
  void ask(Task task) PACELINE_REQUIRES(mutex_);
  void copy(Task task, std::vector<std::span<float>> places) PACELINE_EXCLUDES(mutex_);
  void finish(Task task) PACELINE_REQUIRES(mutex_);
  std::optional<std::uint64_t> position_at(std::uint64_t index) const PACELINE_REQUIRES(mutex_);

  const std::vector<Tensor> tensors_;
  const std::uint64_t batches_;
  core::OptimizerStart optimizer_start_;
  std::uint64_t count_ = 0;

  Mutex mutex_;
  Condition changed_;
  std::optional<core::Stop> over_ PACELINE_GUARDED_BY(mutex_);
  Task task_ PACELINE_GUARDED_BY(mutex_) = Task::None;
  bool is_copying_ PACELINE_GUARDED_BY(mutex_) = false;  // the script, to or from places_
  bool has_begun_ PACELINE_GUARDED_BY(mutex_) = false;   // the worker has the first parameters
  bool is_dropped_ PACELINE_GUARDED_BY(mutex_) = false;  // the last step: the script cannot make it
  bool withholds_ PACELINE_GUARDED_BY(mutex_) = false;
  bool is_initial_ PACELINE_GUARDED_BY(mutex_) =
      false;  // the Read: new servers need it in any case
  bool declines_ PACELINE_GUARDED_BY(mutex_) = false;
  std::vector<std::span<float>> places_ PACELINE_GUARDED_BY(mutex_);
  std::vector<float> rates_ PACELINE_GUARDED_BY(mutex_);
  Payload state_ PACELINE_GUARDED_BY(mutex_);               // of the optimizer, on its way
  std::uint64_t position_ PACELINE_GUARDED_BY(mutex_) = 0;  // of the last step, in the run's stream
  const std::atomic<bool>* cancelled_ PACELINE_GUARDED_BY(mutex_) = nullptr;  // during a step
  std::optional<protocol::Lease> samples_ PACELINE_GUARDED_BY(mutex_);
  Version version_ PACELINE_GUARDED_BY(mutex_) = 0;
  std::string start_ PACELINE_GUARDED_BY(mutex_);
  std::uint64_t read_ PACELINE_GUARDED_BY(mutex_) = 0;  // by the loader, of this life's samples
  // When the script began to work on the last step: it may have done something else before.
  std::optional<Clock::time_point> began_ PACELINE_GUARDED_BY(mutex_);
  std::optional<Clock::time_point> waits_since_ PACELINE_GUARDED_BY(mutex_);
  Duration waited_ PACELINE_GUARDED_BY(mutex_){};  // since it began
  core::GradientResult last_ PACELINE_GUARDED_BY(mutex_);
};

}  // namespace paceline::script
