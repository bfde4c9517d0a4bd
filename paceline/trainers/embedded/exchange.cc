#include "paceline/trainers/embedded/exchange.h"

#include <algorithm>
#include <utility>

#include "paceline/core/sample_stream.h"

namespace paceline::script {
namespace {

constexpr auto kPatience = std::chrono::seconds(1);

}  // namespace

Exchange::Exchange(core::TrainerInfo info, core::OptimizerStart start)
    : info_(std::move(info)),
      batches_(std::max<std::uint64_t>(info_.dataset_size, 1)),
      optimizer_start_(std::move(start)) {}

// ---- the script's thread ----

std::optional<Exchange::Answer> Exchange::urgent() {
  if (over_) return Answer::Over;
  if (withholds_ && !is_initial_) finish(Task::Read);
  is_copying_ = task_ != Task::None && task_ != Task::Step;
  if (task_ == Task::Read) return Answer::Read;
  if (task_ == Task::Write) return Answer::Write;
  if (task_ == Task::Gradient) return Answer::Gradient;
  if (task_ == Task::Fetch) return Answer::Fetch;
  if (task_ == Task::Restore) return Answer::Restore;
  return std::nullopt;
}

void Exchange::begin_to_wait() {
  if (!waits_since_) waits_since_ = Clock::now();
}

Exchange::Answer Exchange::go_on(Answer answer) {
  const auto now = Clock::now();
  waited_ += now - waits_since_.value_or(now);
  waits_since_.reset();
  if (!began_) {
    began_ = now;
    waited_ = {};
  }
  return answer;
}

// `index` counts the batches of this incarnation. The result is a position in the run's stream.
std::optional<std::uint64_t> Exchange::position_at(std::uint64_t index) const {
  if (!lease_) return std::nullopt;
  const protocol::Range batch = core::batch_at(lease_->samples, index, 1);
  return batch.count > 0 ? std::optional(batch.begin) : std::nullopt;
}

Exchange::Answer Exchange::next_batch(std::uint64_t epoch, bool restarts, std::uint64_t& batch) {
  const MutexLock lock(mutex_);
  if (restarts) began_.reset();
  begin_to_wait();
  if (restarts && lease_) {
    read_ = lease_->samples.first;
    bool is_there = false;
    for (auto index = read_; const auto position = position_at(index); ++index) {
      if (*position != position_) continue;
      read_ = index;
      is_there = true;
    }
    if (!is_there && task_ == Task::Step) {  // The coordinator died before the batch was read.
      is_dropped_ = true;
      finish(Task::Step);
    }
  }
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (lease_) read_ = std::max(read_, lease_->samples.first);
    if (const auto position = position_at(read_)) {
      if (*position / batches_ > epoch) return go_on(Answer::No);
      ++read_;
      batch = *position;
      return go_on(Answer::Yes);
    }
    if (lease_ && !lease_->more) return go_on(Answer::No);
    // More batches may come only after this step, so the loader must hand out what it has read.
    const bool is_late = changed_.wait_for(mutex_, kPatience) == std::cv_status::timeout;
    if (is_late && task_ == Task::Step) return go_on(Answer::Late);
  }
}

Exchange::Answer Exchange::next_step(std::uint64_t& epoch) {
  const MutexLock lock(mutex_);
  begin_to_wait();
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (task_ == Task::Step) {
      epoch = position_ / batches_;
      return go_on(Answer::Yes);
    }
    if (changed_.wait_for(mutex_, kPatience) == std::cv_status::timeout) return Answer::Late;
  }
}

void Exchange::decline_steps() {
  const MutexLock lock(mutex_);
  declines_ = true;
  if (task_ == Task::Step) last_.is_declined = true;
  finish(Task::Step);
}

void Exchange::withhold_model() {
  const MutexLock lock(mutex_);
  withholds_ = true;
}

Exchange::Answer Exchange::await_end() {
  const MutexLock lock(mutex_);
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (changed_.wait_for(mutex_, kPatience) == std::cv_status::timeout) return Answer::Late;
  }
}

void Exchange::finish(Task task) {
  if (task_ != task) return;
  task_ = Task::None;
  changed_.notify_all();
}

std::vector<std::span<float>> Exchange::views() {
  const MutexLock lock(mutex_);
  return views_;
}

void Exchange::copied(std::vector<float> rates) {
  const MutexLock lock(mutex_);
  if (!std::exchange(is_copying_, false)) return;
  rates_ = std::move(rates);
  finish(task_);
  changed_.notify_all();
}

void Exchange::give(std::span<const std::byte> state) {
  const MutablePayload copy = state.empty() ? nullptr : HeapPool().take(state.size());
  if (copy) std::ranges::copy(state, copy->bytes().begin());
  const MutexLock lock(mutex_);
  state_ = copy;
}

Payload Exchange::state() {
  const MutexLock lock(mutex_);
  return state_;
}

void Exchange::leave() {
  const MutexLock lock(mutex_);
  is_copying_ = false;
  if (!has_begun_ && !over_) over_ = core::Stop{ExitCode::Ok, "the script has ended"};
  changed_.notify_all();
}

void Exchange::stepped() {
  const MutexLock lock(mutex_);
  const auto now = Clock::now();
  last_.took = std::max<Duration>(now - began_.value_or(now) - waited_, Duration{1});
  last_.waited = std::exchange(waited_, {});
  began_ = now;
  finish(Task::Step);
}

bool Exchange::is_cancelled() {
  const MutexLock lock(mutex_);
  return cancelled_ != nullptr && *cancelled_;
}

std::uint64_t Exchange::begun() {
  const MutexLock lock(mutex_);
  return position_ + 1;
}

Version Exchange::version() {
  const MutexLock lock(mutex_);
  return version_;
}

std::string Exchange::start() {
  const MutexLock lock(mutex_);
  return start_;
}

core::Stop Exchange::ending() {
  const MutexLock lock(mutex_);
  return over_.value_or(core::Stop{});
}

// ---- the worker's threads ----

void Exchange::leased(const protocol::Lease& samples) {
  const MutexLock lock(mutex_);
  if (lease_ && lease_->incarnation != samples.incarnation) read_ = 0;
  // A worker without a coordinator has no lease, but more batches will come.
  lease_ = samples.incarnation > 0 ? std::optional(samples) : std::nullopt;
  changed_.notify_all();
}

void Exchange::heard(const protocol::Message& message) {
  const MutexLock lock(mutex_);
  if (const auto* welcome = std::get_if<protocol::Welcome>(&message)) start_ = welcome->start;
  if (const auto* model = std::get_if<protocol::Parameters>(&message)) version_ = model->version;
}

void Exchange::end(const core::Stop& stop) {
  const MutexLock lock(mutex_);
  if (!over_) over_ = stop;
  changed_.notify_all();
}

void Exchange::initial_parameters(std::span<float> parameters) {
  const MutexLock lock(mutex_);
  views_ = {parameters};
  is_initial_ = true;
  ask(Task::Read);
  is_initial_ = false;
  has_begun_ = true;
}

void Exchange::ask(Task task) {
  task_ = task;
  changed_.notify_all();
  while ((!over_ && task_ != Task::None) || is_copying_) changed_.wait(mutex_);
}

Result<core::BatchResult> Exchange::step(const core::BatchRequest& batch) {
  const MutexLock lock(mutex_);
  if (declines_) return core::BatchResult{.is_declined = true};
  position_ = batch.begin;
  cancelled_ = &batch.cancelled;
  is_dropped_ = false;
  ask(Task::Step);
  cancelled_ = nullptr;
  if (over_) return fail(Code::Cancelled, "the script has ended");
  if (is_dropped_) return fail(Code::Cancelled, "the run gave its batch to another worker");
  return last_;
}

void Exchange::copy(Task task, core::Shards views) {
  const MutexLock lock(mutex_);
  views_.assign(views.begin(), views.end());
  ask(task);
}

// A step that the script skips has a gradient of zeros.
Result<core::BatchResult> Exchange::compute_gradient(const core::BatchRequest& batch,
                                                     core::ConstShards parameters,
                                                     core::Shards gradient) {
  std::vector<std::span<float>> model;
  for (const std::span<const float> shard : parameters) {
    model.emplace_back(const_cast<float*>(shard.data()), shard.size());  // The script only reads.
  }
  copy(Task::Write, model);
  auto result = step(batch);
  if (!result || result->is_declined) return result;
  // The script may have stopped in the middle of its backward pass.
  if (batch.cancelled) return fail(Code::Cancelled, "nobody wants this gradient any more");
  copy(Task::Gradient, gradient);
  const MutexLock lock(mutex_);
  result->rates = rates_;
  if (!rates_.empty()) return result;
  return fail(Code::InvalidArgument, "the gradient is not finite",
              "a smaller learning rate may help");
}

Payload Exchange::read_optimizer() {
  const MutexLock lock(mutex_);
  state_ = nullptr;
  ask(Task::Fetch);
  return std::exchange(state_, nullptr);
}

void Exchange::write_optimizer(const Payload& state) {
  const MutexLock lock(mutex_);
  state_ = state;
  ask(Task::Restore);
  state_ = nullptr;
}

}  // namespace paceline::script
