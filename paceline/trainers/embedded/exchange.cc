#include "paceline/trainers/embedded/exchange.h"

#include <algorithm>
#include <utility>

#include "paceline/base/wait.h"

namespace paceline::script {
namespace {

constexpr auto kLongestWait = std::chrono::milliseconds(100);

}  // namespace

Exchange::Exchange(core::ps::TrainerInfo info, core::ps::OptimizerStart start)
    : info_(std::move(info)), optimizer_start_(std::move(start)) {}

// ---- the script's thread ----

std::optional<Exchange::Answer> Exchange::urgent() {
  if (over_) return Answer::Over;
  is_copying_ = task_ != Task::None && task_ != Task::Step;
  if (task_ == Task::Read) return Answer::Read;
  if (task_ == Task::Write) return Answer::Write;
  if (task_ == Task::Gradient) return Answer::Gradient;
  return std::nullopt;
}

Exchange::Answer Exchange::next(std::uint64_t until, std::uint64_t& position) {
  const MutexLock lock(mutex_);
  if (!waits_since_) waits_since_ = Clock::now();
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (task_ == Task::Step) break;
    if (changed_.wait_for(mutex_, kLongestWait) == std::cv_status::timeout) return Answer::Wait;
  }
  const auto now = Clock::now();
  waited_ += now - waits_since_.value_or(now);
  waits_since_.reset();
  position = position_;
  if (position_ >= until) {  // What the script does between two epochs is no part of a step.
    began_.reset();
    return Answer::Return;
  }
  if (!began_) {
    began_ = now;
    waited_ = {};
  }
  return Answer::Train;
}

std::vector<std::uint64_t> Exchange::upcoming(std::size_t most) {
  const MutexLock lock(mutex_);
  const auto has_position = [at = position_](const protocol::Range& range) {
    return at >= range.begin && at - range.begin < range.count;
  };
  // The lease may still name the current batch, and batches before it.
  const auto current = std::ranges::find_if(leased_, has_position);
  std::vector<std::uint64_t> positions;
  for (auto range = current == leased_.end() ? leased_.begin() : current; range != leased_.end();
       ++range) {
    std::uint64_t at = range == current ? position_ + 1 : range->begin;
    while (at - range->begin < range->count && positions.size() < most) positions.push_back(at++);
  }
  return positions;
}

void Exchange::end_step() {
  const MutexLock lock(mutex_);
  const auto now = Clock::now();
  last_.took = std::max<Duration>(now - began_.value_or(now) - waited_, Duration{1});
  waited_ = {};
  began_ = now;
  finish(Task::Step);
}

Exchange::Answer Exchange::await_end() {
  const MutexLock lock(mutex_);
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (changed_.wait_for(mutex_, kLongestWait) == std::cv_status::timeout) return Answer::Wait;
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

void Exchange::done(std::vector<float> rates) {
  const MutexLock lock(mutex_);
  if (!std::exchange(is_copying_, false)) return;
  rates_ = std::move(rates);
  finish(task_);
  changed_.notify_all();
}

void Exchange::leave() {
  const MutexLock lock(mutex_);
  is_copying_ = false;
  if (!has_begun_ && !over_) over_ = core::Stop{ExitCode::Ok, "the script has ended"};
  changed_.notify_all();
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
  leased_ = samples.samples.ranges;
}

void Exchange::heard(const protocol::Message& message) {
  const MutexLock lock(mutex_);
  if (const auto* welcome = std::get_if<protocol::Welcome>(&message)) start_ = welcome->start;
}

void Exchange::end(const core::Stop& stop) {
  const MutexLock lock(mutex_);
  if (!over_) over_ = stop;
  changed_.notify_all();
}

void Exchange::initial_parameters(std::span<float> parameters) {
  const MutexLock lock(mutex_);
  views_ = {parameters};
  ask(Task::Read);
  has_begun_ = true;
}

void Exchange::ask(Task task) {
  task_ = task;
  changed_.notify_all();
  while ((!over_ && task_ != Task::None) || is_copying_) wait_on(changed_, mutex_);
}

Result<core::ps::BatchResult> Exchange::step(const core::ps::BatchRequest& batch) {
  const MutexLock lock(mutex_);
  position_ = batch.begin;
  ask(Task::Step);
  if (over_) return fail(Code::Cancelled, "the script has ended");
  return last_;
}

void Exchange::copy(Task task, core::ps::Shards views) {
  const MutexLock lock(mutex_);
  views_.assign(views.begin(), views.end());
  ask(task);
}

// A step that the script skips has a gradient of zeros.
Result<core::ps::BatchResult> Exchange::compute_gradient(const core::ps::BatchRequest& batch,
                                                         core::ps::ConstShards parameters,
                                                         core::ps::Shards gradient) {
  std::vector<std::span<float>> model;
  for (const std::span<const float> shard : parameters) {
    model.emplace_back(const_cast<float*>(shard.data()), shard.size());  // The script only reads.
  }
  copy(Task::Write, model);
  auto result = step(batch);
  if (!result) return result;
  if (batch.cancelled) return fail(Code::Cancelled, "nobody wants this gradient any more");
  copy(Task::Gradient, gradient);
  const MutexLock lock(mutex_);
  result->rates = rates_;
  if (!rates_.empty()) return result;
  return fail(Code::InvalidArgument, "the gradient is not finite",
              "a smaller learning rate may help");
}

}  // namespace paceline::script
