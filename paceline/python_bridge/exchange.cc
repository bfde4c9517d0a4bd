#include "paceline/python_bridge/exchange.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <utility>

#include "paceline/base/copy.h"
#include "paceline/base/text.h"
#include "paceline/base/wait.h"
#include "paceline/parameter_server/push/push.h"

namespace paceline::python_bridge {
namespace {

constexpr auto kMaxWait = std::chrono::milliseconds(100);
constexpr std::size_t kMaxUpcoming = 1U << 16U;

// Visits each shard's piece of a range of the flat vector.
void each_piece(parameter_server::Shards shards, std::uint64_t offset, std::uint64_t count,
                const auto& visit) {
  for (const std::span<float> shard : shards) {
    const std::size_t begin = std::min(offset, shard.size());
    const std::span<float> piece = shard.subspan(begin, std::min(count, shard.size() - begin));
    visit(piece);
    offset -= begin;
    count -= piece.size();
  }
}

std::uint64_t leading_buffer_floats(std::span<const Tensor> tensors) {
  return float_count({tensors.begin(), std::ranges::find_if(tensors, is_trained, &Tensor::kind)});
}

Status check_rows(const core::Table& table, std::span<const std::int64_t> rows,
                  std::size_t floats) {
  const auto outside = std::ranges::find_if(
      rows, [&](std::int64_t row) { return row < 0 || row >= std::int64_t{table.rows}; });
  if (outside != rows.end()) {
    return invalid(cat("row ", *outside, " is outside a table of ", table.rows, " rows"));
  }
  if (floats == rows.size() * table.columns) return {};
  return invalid(cat(floats, " values do not fit ", rows.size(), " rows"));
}

}  // namespace

Exchange::Exchange(parameter_server::TrainerInfo info, parameter_server::OptimizerStart start,
                   processing::Processor& processor)
    : info_(std::move(info)),
      buffer_floats_(leading_buffer_floats(info_.tensors)),
      processor_(processor),
      optimizer_start_(std::move(start)) {}

// ---- the script's thread ----

std::optional<Exchange::Answer> Exchange::urgent() {
  if (over_) return Answer::Over;
  is_copying_ = task_ == Task::Read || task_ == Task::Write;
  if (task_ == Task::Read) return Answer::Read;
  if (task_ == Task::Write) return Answer::Write;
  if (std::exchange(news_.is_state_wanted, false)) return Answer::State;
  return std::nullopt;
}

Exchange::Answer Exchange::next(std::uint64_t until, protocol::Range& positions) {
  const MutexLock lock(mutex_);
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (task_ == Task::Step || task_ == Task::Hold) break;
    if (changed_.wait_for(mutex_, kMaxWait) == std::cv_status::timeout) return Answer::Wait;
  }
  positions = positions_;
  if (positions_.begin >= until) return Answer::Return;
  return task_ == Task::Hold ? Answer::Hold : Answer::Train;
}

std::vector<std::uint32_t> Exchange::partitions() {
  const MutexLock lock(mutex_);
  return partitions_;
}

std::vector<protocol::Range> Exchange::upcoming(std::size_t max_batches) {
  const MutexLock lock(mutex_);
  std::vector<protocol::Range> batches;
  for (const protocol::Range& range : leased_) {
    for (std::uint64_t at = 0; at < range.count && batches.size() < kMaxUpcoming;
         at += split_.positions) {
      batches.push_back({range.begin + at, std::min(split_.positions, range.count - at)});
      // The lease may still name the current batch, and batches before it.
      if (batches.back() == positions_) batches.clear();
    }
  }
  batches.resize(std::min(max_batches, batches.size()));
  return batches;
}

bool Exchange::read(std::uint64_t offset, std::span<float> values) {
  const MutexLock lock(mutex_);
  if (gradient_.empty() && !is_copying_ && (task_ != Task::Hold || over_)) return false;
  each_piece(views_, offset, values.size(), [&](std::span<const float> piece) {
    processing::copy(processor_, piece, values.first(piece.size()));
    values = values.subspan(piece.size());
  });
  return true;
}

// Only this thread's done() ends the views, so the pass needs no lock.
std::vector<kernels::Digest> Exchange::store(std::span<const processing::TensorView> tensors) {
  const std::vector<std::span<float>> shards = views();
  return processing::scatter(processor_, tensors, shards);
}

std::vector<kernels::Digest> Exchange::write(std::span<const processing::TensorView> tensors,
                                             float factor, float unscaling) {
  const MutexLock lock(mutex_);
  if (!processing::fits(tensors, gradient_))
    return processing::checksums(processor_, tensors, unscaling);
  std::vector<kernels::Digest> digests =
      processing::gather(processor_, tensors, gradient_, factor, unscaling);
  for (std::size_t i = 0; i < tensors.size(); ++i) {
    const auto [values, element, offset, count] = tensors[i];
    squares_.erase(squares_.lower_bound(offset), squares_.lower_bound(offset + count));
    if (count > 0 && offset >= buffer_floats_) squares_[offset] = digests[i].squares;
  }
  return digests;
}

void Exchange::announce(std::uint64_t offset) {
  const MutexLock lock(mutex_);
  if (on_final_) on_final_(offset);
}

std::optional<std::vector<std::uint32_t>> Exchange::changed_rows(std::size_t table) {
  const MutexLock lock(mutex_);
  return table < tables_.size() ? tables_[table].changed : std::vector<std::uint32_t>();
}

Result<bool> Exchange::read_rows(std::size_t table, std::span<const std::int64_t> rows,
                                 std::span<float> values) {
  const MutexLock lock(mutex_);
  if (table >= tables_.size()) return false;
  if (auto ok = check_rows(tables_[table], rows, values.size()); !ok) return fail(ok.error());
  auto next = values.begin();
  for (const std::int64_t row : rows)
    next = copy_to(tables_[table].row(static_cast<std::uint32_t>(row)), next);
  return true;
}

Status Exchange::add_rows(std::size_t table, std::span<const std::int64_t> rows,
                          std::span<const float> values) {
  const MutexLock lock(mutex_);
  if (table >= tables_.size()) return {};  // The run has ended.
  Status added = check_rows(tables_[table], rows, values.size());
  const std::size_t columns = tables_[table].columns;
  for (std::size_t i = 0; added && i < rows.size(); ++i) {
    added = table_gradients_[table].add(static_cast<std::uint64_t>(rows[i]),
                                        values.subspan(i * columns, columns));
  }
  return added;
}

void Exchange::report(protocol::Finding finding) {
  const MutexLock lock(mutex_);
  if (std::ranges::count(last_.findings, finding.kind, &protocol::Finding::kind) == 0)
    last_.findings.push_back(std::move(finding));
}

void Exchange::end_step(std::vector<protocol::Hyperparameters> hyperparameters,
                        const protocol::Reduction& reduction, Duration took) {
  const MutexLock lock(mutex_);
  last_.hyperparameters = std::move(hyperparameters);
  last_.reduction = reduction;
  last_.took = std::max(took, Duration{1});
  finish(Task::Step);
}

Exchange::Answer Exchange::await_end() {
  const MutexLock lock(mutex_);
  while (true) {
    if (const auto answer = urgent()) return *answer;
    if (changed_.wait_for(mutex_, kMaxWait) == std::cv_status::timeout) return Answer::Wait;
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

void Exchange::done() {
  const MutexLock lock(mutex_);
  if (!std::exchange(is_copying_, false) && task_ != Task::Hold) return;
  if (task_ != Task::Write || over_) return finish(task_);
  task_ = sequel_.task;
  positions_ = sequel_.positions;
  gradient_ = sequel_.gradient;
  on_final_ = std::move(sequel_.on_final);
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

Payload Exchange::take_first_state() {
  const MutexLock lock(mutex_);
  return std::exchange(news_.first_state, nullptr);
}

Exchange::Answer Exchange::await_first_state() {
  const MutexLock lock(mutex_);
  while (!news_.knows_first_state) {
    if (const auto answer = urgent()) return *answer;
    if (changed_.wait_for(mutex_, kMaxWait) == std::cv_status::timeout) return Answer::Wait;
  }
  return Answer::Return;
}

Payload Exchange::take_variables() {
  const MutexLock lock(mutex_);
  return std::exchange(news_.variables, nullptr);
}

Exchange::Answer Exchange::await_optimizer(core::Checkpoint& state) {
  const MutexLock lock(mutex_);
  if (!news_.optimizer && !over_) changed_.wait_for(mutex_, kMaxWait);
  if (!news_.optimizer) return over_ ? Answer::Over : Answer::Wait;
  state = *std::exchange(news_.optimizer, std::nullopt);
  return Answer::Return;
}

Exchange::Answer Exchange::await_rates(std::uint64_t step, protocol::LearningRates& rates) {
  const MutexLock lock(mutex_);
  if ((rates_.rates.empty() || rates_.step < step) && !over_) changed_.wait_for(mutex_, kMaxWait);
  rates = rates_;
  if (over_) return Answer::Over;
  return !rates.rates.empty() && rates.step >= step ? Answer::Return : Answer::Wait;
}

std::optional<protocol::TrainingResult> Exchange::main_result() {
  const MutexLock lock(mutex_);
  return main_result_;
}

protocol::AuditResult Exchange::audit_result() {
  const MutexLock lock(mutex_);
  return audit_result_;
}

std::optional<double> Exchange::loss() {
  const MutexLock lock(mutex_);
  return loss_;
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
  if (const auto* head = std::get_if<protocol::Parameters>(&message)) loss_ = head->loss;
  if (const auto* result = std::get_if<protocol::TrainingResult>(&message)) main_result_ = *result;
  if (const auto* audited = std::get_if<protocol::Audited>(&message))
    audit_result_ = std::max(audit_result_, audited->result);
  if (const auto* rates = std::get_if<protocol::LearningRates>(&message)) {
    rates_ = *rates;
    changed_.notify_all();
  }
}

void Exchange::take(parameter_server::ForScript news) {
  if (!news.is_state_wanted && !news.knows_first_state && !news.optimizer && !news.variables)
    return;
  const MutexLock lock(mutex_);
  if (news.knows_first_state) news_.knows_first_state = true;
  if (news.variables) news_.variables = std::move(news.variables);
  if (news.is_state_wanted) news_.is_state_wanted = true;
  if (news.first_state) news_.first_state = std::move(news.first_state);
  if (news.optimizer) news_.optimizer = std::move(news.optimizer);
  changed_.notify_all();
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

void Exchange::ask_after_write(parameter_server::ConstShards parameters, Sequel sequel) {
  sequel_ = std::move(sequel);
  views_.clear();
  for (const std::span<const float> shard : parameters) {
    views_.emplace_back(const_cast<float*>(shard.data()), shard.size());  // The script only reads.
  }
  ask(Task::Write);
}

// A step that the script skips has a gradient of zeros.
Result<parameter_server::BatchResult> Exchange::compute_gradient(
    const parameter_server::BatchRequest& batch, parameter_server::ConstShards parameters,
    parameter_server::Shards gradient) {
  const MutexLock lock(mutex_);
  partitions_.assign(batch.partitions.begin(), batch.partitions.end());
  squares_.clear();
  tables_ = batch.tables;
  table_gradients_ = batch.table_gradients;
  const protocol::Range positions{batch.begin, batch.count};
  // The script may save its model before it begins this batch.
  if (!exact_.empty()) ask_after_write(parameter_server::views_of(exact_), {Task::Hold, positions});
  ask_after_write(parameters, {Task::Step, positions, gradient, batch.on_final});
  sequel_ = {};
  gradient_ = {};
  on_final_ = {};
  tables_ = {};
  table_gradients_ = {};
  if (over_) return fail(Code::Cancelled, "the script has ended");
  if (batch.cancelled) return fail(Code::Cancelled, "nobody wants this gradient any more");
  double squares = 0;
  for (const auto& [offset, own] : squares_) squares += own;
  last_.squared_norm = squares;
  if (!last_.hyperparameters.empty() && std::isfinite(squares)) return last_;
  return invalid("the gradient is not finite", "a smaller learning rate may help");
}

}  // namespace paceline::python_bridge
