#include "tests/sim/parameter_server/table_checker.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::sim {
namespace {

bool are_identical(std::span<const float> a, std::span<const float> b) {
  return std::ranges::equal(std::as_bytes(a), std::as_bytes(b));
}

std::map<std::uint64_t, float> sums_of(std::span<const core::Table> tables,
                                       std::span<const core::RowGradient> gradients) {
  std::map<std::uint64_t, float> sums;
  std::uint64_t first = 0;
  for (std::size_t t = 0; t < tables.size(); ++t) {
    auto value = gradients[t].values().begin();
    for (const std::uint32_t row : gradients[t].numbers()) {
      for (std::uint64_t column = 0; column < tables[t].columns; ++column)
        sums[first + row * tables[t].columns + column] += *value++;
    }
    first += tables[t].rows * tables[t].columns;
  }
  return sums;
}

}  // namespace

class TableChecker::WatchedTrainer final : public parameter_server::Trainer {
 public:
  WatchedTrainer(std::unique_ptr<Trainer> trainer, Worker& worker)
      : trainer_(std::move(trainer)), worker_(worker) {}

  const parameter_server::TrainerInfo& info() const override { return trainer_->info(); }
  void initial_parameters(std::span<float> all) override { trainer_->initial_parameters(all); }
  Result<parameter_server::BatchResult> compute_gradient(
      const parameter_server::BatchRequest& batch, parameter_server::ConstShards parameters,
      parameter_server::Shards gradient) override {
    std::span<float> rest = worker_.copy;
    for (const core::Table& table : batch.tables) {
      const auto patch = [&](std::uint32_t row) {
        std::ranges::copy(table.row(row), rest.subspan(row * table.columns).begin());
      };
      if (table.changed) std::ranges::for_each(*table.changed, patch);
      for (std::uint32_t row = 0; !table.changed && row < table.rows; ++row) patch(row);
      rest = rest.subspan(table.rows * table.columns);
    }
    auto result = trainer_->compute_gradient(batch, parameters, gradient);
    worker_.gradient = sums_of(batch.tables, batch.table_gradients);
    return result;
  }

 private:
  std::unique_ptr<Trainer> trainer_;
  Worker& worker_;
};

TableChecker::TableChecker(std::vector<Tensor> tensors)
    : tensors_(std::move(tensors)), dense_count_(paceline::dense_count(tensors_)) {}

// ---- workers ----

std::unique_ptr<parameter_server::Trainer> TableChecker::watch(
    Pid worker, std::unique_ptr<parameter_server::Trainer> trainer) {
  workers_[worker].copy.resize(float_count(tensors_) - dense_count_);
  return std::make_unique<WatchedTrainer>(std::move(trainer), workers_[worker]);
}

std::string TableChecker::computes(Pid worker, const core::Compute& compute) {
  std::vector<float>& given = workers_.at(worker).given;
  given.clear();
  for (const core::Table& table : compute.tables) {
    for (const Payload& piece : table.pieces)
      given.insert(given.end(), floats(piece).begin(), floats(piece).end());
  }
  if (given.size() != workers_.at(worker).copy.size())
    return cat("invariant 21: step ", compute.step, " has tables of ", given.size(), " floats");
  std::optional<Version>& version = workers_.at(worker).version = compute.heads.front().version;
  for (const protocol::Parameters& head : compute.heads) {
    if (head.version != version) version.reset();
    // The shard may have no tables, and the oracle does not follow a server that is replaced.
    const auto served = served_.find({head.rows.server_process, head.version});
    if (served == served_.end()) continue;
    ++paths_["shards compared"];
    const auto& [first, values] = served->second;
    if (are_identical(std::span(given).subspan(first, values.size()), values)) continue;
    return cat("invariant 21: step ", compute.step, " has rows that are not of version ",
               head.version);
  }
  return {};
}

std::string TableChecker::computed(Pid worker) {
  if (are_identical(workers_.at(worker).copy, workers_.at(worker).given)) return {};
  return "invariant 21: a trainer's copy differs from the tables with which its step began";
}

std::string TableChecker::see_output(Pid pid, const core::Output& output) {
  if (!has_tables(tensors_)) return {};
  if (const auto* send = std::get_if<core::Send>(&output)) return see_send(pid, *send);
  if (const auto* log = std::get_if<core::Log>(&output)) {
    if (log->text.starts_with("drops the queued rows")) ++paths_["queue overflows"];
    if (log->text.ends_with("has the newest weights")) ++paths_["restores from a worker"];
  }
  return {};
}

std::string TableChecker::see_send(Pid pid, const core::Send& send) {
  const protocol::Message& message = send.message;
  if (const auto* push = std::get_if<protocol::Push>(&message))
    pushes_.try_emplace(push->push, workers_.at(pid).gradient);
  if (const auto* pull = std::get_if<protocol::Pull>(&message); pull && pull->tables) {
    ++paths_["missing bases"];
    workers_.at(pid).has_missed_base = true;
  }
  if (const auto* head = std::get_if<protocol::Parameters>(&message);
      head && head->rows.bytes > 0) {
    ++paths_[head->rows.base ? "partial pulls" : "whole pulls"];
    // In a repetition, the worker may have asked for all rows.
    const PushId step{{send.to.index}, head->incarnation, head->step};
    PushId& last = last_pulls_.try_emplace({pid, send.to}, step).first->second;
    if (std::exchange(last, step) != step && !head->rows.base) ++paths_["log overflows"];
  }
  // A run takes few of the offers, so the oracle would seldom see a wrong one.
  const auto* join = std::get_if<protocol::Join>(&message);
  if (join == nullptr || !join->cached || join->cached->version == workers_.at(pid).version)
    return {};
  return cat("invariant 21: a worker offers version ", join->cached->version, " without its rows");
}

// ---- the oracle ----

void TableChecker::served(const protocol::Parameters& head, std::uint64_t begin,
                          std::span<const float> shard) {
  if (head.rows.bytes == 0) return;
  const std::uint64_t first = std::max(begin, dense_count_);
  const std::span<const float> rows = shard.subspan(first - begin);
  served_[{head.rows.server_process, head.version}] = {first - dense_count_,
                                                       {rows.begin(), rows.end()}};
}

void TableChecker::add(const PushId& push, float factor, std::span<float> sum,
                       std::vector<bool>& moves) const {
  if (!has_tables(tensors_)) return;
  for (const auto& [place, value] : pushes_.at(push)) {
    sum[dense_count_ + place] += factor * value;
    moves[dense_count_ + place] = true;
  }
}

std::vector<float> TableChecker::gradient(core::GradientSource& source,
                                          std::vector<std::uint64_t> samples,
                                          std::span<const float> parameters) const {
  HeapPool pool;
  std::vector<core::Table> tables;
  std::span<const float> rest = parameters.subspan(dense_count_);
  for (const Tensor& tensor : tensors_) {
    if (tensor.kind != TensorKind::Table) continue;
    tables.push_back({static_cast<std::uint32_t>(tensor.shape.front()),
                      tensor.row_size(),
                      {copy_of(std::as_bytes(rest.first(tensor.size())), pool)}});
    rest = rest.subspan(tensor.size());
  }
  std::vector<core::RowGradient> rows(tables.begin(), tables.end());
  std::vector<float> flat(parameters.size());
  const core::GradientTask task{.samples = std::move(samples),
                                .parameters = {parameters.first(dense_count_)},
                                .gradient = {std::span(flat).first(dense_count_)},
                                .tables = tables,
                                .table_gradients = rows};
  if (!source.gradient(task)) return {};
  for (const auto& [place, value] : sums_of(tables, rows)) flat[dense_count_ + place] = value;
  return flat;
}

}  // namespace paceline::sim
