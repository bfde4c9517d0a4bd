#include "paceline/parameter_server/tables/table_push.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/optim/mean.h"
#include "paceline/parameter_server/shards.h"

namespace paceline::parameter_server {
namespace {

// Stands between the dense encoder and the trainer, so that only the trainer sees the tables.
class RowCollector final : public Trainer {
 public:
  RowCollector(Trainer& trainer, std::span<const core::Table> tables)
      : trainer_(trainer), tables_(tables), gradients_(tables.begin(), tables.end()) {}

  const TrainerInfo& info() const override { return trainer_.info(); }
  void initial_parameters(std::span<float> parameters) override {
    trainer_.initial_parameters(parameters);
  }

  Result<BatchResult> compute_gradient(const BatchRequest& batch, ConstShards parameters,
                                       Shards gradient) override {
    BatchRequest request = batch;
    request.tables = tables_;
    request.table_gradients = gradients_;
    Result<BatchResult> result = trainer_.compute_gradient(request, parameters, gradient);
    if (!result) return result;
    for (core::RowGradient& rows : gradients_) {
      rows.coalesce();
      if (is_finite(rows.values())) continue;
      if (batch.failed_loss != nullptr) *batch.failed_loss = result->loss;
      return invalid("the gradient of a table is not finite",
                     "if training has diverged, lower the learning rate");
    }
    return result;
  }

  std::span<const core::RowGradient> gradients() const { return gradients_; }

 private:
  Trainer& trainer_;
  std::span<const core::Table> tables_;
  std::vector<core::RowGradient> gradients_;
};

class TableEncoder final : public GradientEncoder {
 public:
  TableEncoder(std::shared_ptr<GradientEncoder> dense, const EncoderOptions& options)
      : dense_(std::move(dense)), pool_(*options.pool) {
    for (const protocol::Shard& shard : options.shards) {
      shards_.push_back(
          table_parts(parts_in(options.tensors, shard.begin, shard.begin + shard.count)));
    }
  }

  double share() const override { return dense_->share(); }

  core::GradientComputed make(Trainer& trainer, const core::Compute& compute,
                              const std::atomic<bool>& cancelled) override {
    core::Compute inner = compute;
    inner.send_ahead = {};  // The size of the payload is known only after the backward pass.
    RowCollector collector(trainer, compute.tables);
    core::GradientComputed computed = dense_->make(collector, inner, cancelled);
    if (computed.samples == 0) return computed;

    double squares = computed.norm * computed.norm;
    std::vector<Unsent> unsent;
    for (const core::RowGradient& rows : collector.gradients()) {
      squares += sum_of_squares(rows.values());
      unsent.push_back({rows.numbers(), rows.values()});
    }
    computed.norm = std::min(std::sqrt(squares), double{std::numeric_limits<float>::max()});
    for (std::size_t s = 0; s < shards_.size(); ++s) {
      if (!shards_[s].empty()) add_rows(shards_[s], unsent, computed.parts[s]);
    }
    return computed;
  }

 private:
  // The rows of one table that no earlier shard has taken.
  struct Unsent {
    std::span<const std::uint32_t> numbers;
    std::span<const float> values;
    std::uint32_t first_row = 0;  // The next shard begins at this row of the table.

    std::size_t count_in(const TablePart& part) const {
      const auto end = std::ranges::lower_bound(numbers, first_row + part.rows);
      return static_cast<std::size_t>(end - numbers.begin());
    }
    void move_to(const TablePart& part, Draft& draft) {
      const std::size_t count = count_in(part);
      std::vector<std::uint32_t> local(count);
      for (std::size_t i = 0; i < count; ++i) local[i] = numbers[i] - first_row;
      append_numbers(part, local, draft);
      draft.append(std::as_bytes(values.first(count * part.columns)));
      *this = {numbers.subspan(count), values.subspan(count * part.columns), first_row + part.rows};
    }
  };

  void add_rows(std::span<const TablePart> parts, std::span<Unsent> unsent, core::PushPart& push) {
    for (const TablePart& part : parts)
      push.row_bytes += encoded_size(part, unsent[part.table].count_in(part));
    const std::unique_ptr<Draft> draft = pool_.draft(push.row_bytes + size_of(push.payload));
    for (const TablePart& part : parts) unsent[part.table].move_to(part, *draft);
    draft->append(push.payload->bytes());
    push.payload = draft->finish();
  }

  std::shared_ptr<GradientEncoder> dense_;
  BufferPool& pool_;
  std::vector<std::vector<TablePart>> shards_;
};

class TableMerger final : public PushMerger {
 public:
  TableMerger(std::unique_ptr<PushMerger> dense, std::vector<TablePart> parts)
      : dense_(std::move(dense)), parts_(std::move(parts)) {}

  Status check(const protocol::Push& push, const DenseValues& values, Version version) override {
    return dense_->check(push, values, version);
  }

  Status merge(const protocol::Update& update, std::span<const HeldPush* const> pushes,
               const Take& take) override {
    if (Status merged = dense_->merge(update, pushes, take); !merged) return merged;
    for (std::size_t t = 0; t < parts_.size(); ++t) {
      std::vector<Cursor> cursors;
      for (std::size_t i = 0; i < pushes.size(); ++i) {
        if (update.weights[i] == 0 || pushes[i]->rows.tables.empty()) continue;
        cursors.push_back(
            {pushes[i]->rows.tables[t], optim::weight_of(update.weights[i], update.largest)});
      }
      merge_rows(parts_[t], cursors, optim::weight_of(update.weight, update.largest), take);
    }
    return {};
  }

 private:
  // Walks through the rows that one push has of one table.
  struct Cursor {
    static constexpr std::uint32_t kEnd = std::numeric_limits<std::uint32_t>::max();
    Rows rows;
    float weight = 0;
    std::uint32_t index = 0;

    std::uint32_t row() const { return index < rows.count ? rows.number(index) : kEnd; }
  };

  static void merge_rows(const TablePart& part, std::span<Cursor> cursors, float divisor,
                         const Take& take) {
    optim::Mean mean(part.columns, divisor);
    while (!cursors.empty()) {
      const std::uint32_t row = std::ranges::min_element(cursors, {}, &Cursor::row)->row();
      if (row == Cursor::kEnd) return;
      mean.clear();
      for (Cursor& cursor : cursors) {
        if (cursor.row() != row) continue;
        mean.add(cursor.rows.values.subspan(cursor.index * part.columns, part.columns),
                 cursor.weight);
        ++cursor.index;
      }
      take(part.place_of(row), mean);
    }
  }

  std::unique_ptr<PushMerger> dense_;
  std::vector<TablePart> parts_;
};

}  // namespace

std::shared_ptr<GradientEncoder> with_tables(std::shared_ptr<GradientEncoder> dense,
                                             const EncoderOptions& options) {
  if (!has_tables(options.tensors)) return dense;
  return std::make_shared<TableEncoder>(std::move(dense), options);
}

std::unique_ptr<PushMerger> with_tables(std::unique_ptr<PushMerger> dense,
                                        const protocol::Configure& configure) {
  std::vector<TablePart> parts = table_parts(configure.parts);
  if (parts.empty()) return dense;
  return std::make_unique<TableMerger>(std::move(dense), std::move(parts));
}

}  // namespace paceline::parameter_server
