#include "paceline/trainers/embedded/exchange.h"

#include <algorithm>
#include <utility>

namespace paceline::script {
namespace {

constexpr auto kPatience = std::chrono::seconds(1);

}  // namespace

Exchange::Exchange(std::vector<Tensor> tensors, std::uint64_t batches, core::OptimizerStart start)
    : tensors_(std::move(tensors)), batches_(batches), optimizer_start_(std::move(start)) {
  for (const Tensor& tensor : tensors_) count_ += tensor.size();
}

// ---- the script's thread ----

std::optional<Exchange::Answer> Exchange::urgent() {
  if (over_) return Answer::Over;
  if (withholds_ && !is_initial_) finish(Task::Read);
  is_copying_ = task_ != Task::None && task_ != Task::Step;
  if (task_ == Task::Read) return Answer::Read;
  if (task_ == Task::Write) return Answer::Write;
  if (task_ == Task::Gradient) return Answer::Gradient;
  if (task_ == Task::Keep) return Answer::Keep;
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

// In the run's stream; index: of this life's samples.
std::optional<std::uint64_t> Exchange::position_at(std::uint64_t index) const {
  if (!samples_ || index < samples_->used) return std::nullopt;
  std::uint64_t rest = index - samples_->used;
  if (rest < samples_->count) return samples_->begin + rest;
  rest -= samples_->count;
  for (const protocol::Range& range : samples_->further) {
    if (rest < range.count) return range.begin + rest;
    rest -= range.count;
  }
  return std::nullopt;
}

Exchange::Answer Exchange::next_batch(std::uint64_t epoch, bool restarts, std::uint64_t& batch) {
  const MutexLock lock(mutex_);
  if (restarts) began_.reset();
  begin_to_wait();
  if (restarts && samples_) {
    read_ = samples_->used;
    bool is_there = false;
    for (auto index = read_; const auto position = position_at(index); ++index) {
      if (*position != position_) continue;
      read_ = index;
      is_there = true;
    }
    if (!is_there && task_ == Task::Step) {  // the coordinator died before that batch was read
      is_dropped_ = true;
      finish(Task::Step);
    }
  }
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (samples_) read_ = std::max(read_, samples_->used);
    if (const auto position = position_at(read_)) {
      if (*position / batches_ > epoch) return go_on(Answer::No);
      ++read_;
      batch = *position;
      return go_on(Answer::Yes);
    }
    if (samples_ && !samples_->more) return go_on(Answer::No);
    // A batch that was read is to be trained before there are more: then the loader hands it out.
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

std::vector<std::span<float>> Exchange::places() {
  const MutexLock lock(mutex_);
  return places_;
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
  if (samples_ && samples_->incarnation != samples.incarnation) read_ = 0;
  // Without a coordinator there is none, and there will be more.
  samples_ = samples.incarnation > 0 ? std::optional(samples) : std::nullopt;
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
  places_ = {parameters};
  is_initial_ = true;
  ask(Task::Read);
  is_initial_ = false;
  has_begun_ = true;
}

Result<core::GradientResult> Exchange::gradient(const core::GradientTask&) {
  return fail(Code::InvalidArgument, "a script makes its own steps");
}

void Exchange::ask(Task task) {
  task_ = task;
  changed_.notify_all();
  while ((!over_ && task_ != Task::None) || is_copying_) changed_.wait(mutex_);
}

Result<core::GradientResult> Exchange::step(std::uint64_t begin, std::uint64_t,
                                            const std::atomic<bool>& cancelled) {
  const MutexLock lock(mutex_);
  if (declines_) return core::GradientResult{.is_declined = true};
  position_ = begin;
  cancelled_ = &cancelled;
  is_dropped_ = false;
  ask(Task::Step);
  cancelled_ = nullptr;
  if (over_) return fail(Code::Cancelled, "the script has ended");
  if (is_dropped_) return fail(Code::Cancelled, "the run gave its batch to another worker");
  return last_;
}

void Exchange::copy(Task task, std::vector<std::span<float>> places) {
  const MutexLock lock(mutex_);
  places_ = std::move(places);
  ask(task);
}

void Exchange::read(const std::vector<std::span<float>>& model) { copy(Task::Read, model); }

void Exchange::write(const std::vector<std::span<const float>>& model) {
  std::vector<std::span<float>> places;
  for (const std::span<const float> shard : model) {
    places.emplace_back(const_cast<float*>(shard.data()), shard.size());  // the script only reads
  }
  copy(Task::Write, std::move(places));
}

std::vector<float> Exchange::gradient(const std::vector<std::span<float>>& gradient) {
  copy(Task::Gradient, gradient);
  const MutexLock lock(mutex_);
  return rates_;
}

Payload Exchange::optimizer() {
  const MutexLock lock(mutex_);
  state_ = nullptr;
  ask(Task::Keep);
  return std::exchange(state_, nullptr);
}

void Exchange::set_optimizer(const Payload& state) {
  const MutexLock lock(mutex_);
  state_ = state;
  ask(Task::Restore);
  state_ = nullptr;
}

}  // namespace paceline::script
