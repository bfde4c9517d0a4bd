#include "paceline/core/checkpoint.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <string_view>

#include "paceline/base/finite.h"
#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/optim/traits.h"

namespace paceline::core {
namespace {

struct Location {
  const Tensor* tensor = nullptr;
  std::uint64_t begin = 0;  // in the flat vector
};

std::map<std::string_view, Location> locations_in(const Checkpoint& checkpoint) {
  std::map<std::string_view, Location> locations;
  std::uint64_t begin = 0;
  for (const Tensor& tensor : checkpoint.tensors) {
    locations[tensor.name] = {&tensor, begin};
    begin += tensor.size();
  }
  return locations;
}

// Appends `count` values of a vector, from `begin` on.
void append_values(const Checkpoint& checkpoint, std::size_t vector, std::uint64_t begin,
                   std::uint64_t count, Draft& to) {
  checkpoint.read(vector, begin, count,
                  [&](std::span<const float> values) { to.append(std::as_bytes(values)); });
}

// Does the same for a vector in the order of `tensors`, which must fit the checkpoint.
void append_in_order(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
                     std::size_t vector, protocol::Range range, Draft& draft) {
  const auto locations = locations_in(checkpoint);
  std::uint64_t at = 0;
  for (const Tensor& tensor : tensors) {
    const std::uint64_t from = std::max(at, range.begin);
    const std::uint64_t to = std::min(at + tensor.size(), range.begin + range.count);
    const std::uint64_t begin = locations.at(tensor.name).begin + (from - at);
    if (from < to) append_values(checkpoint, vector, begin, to - from, draft);
    at += tensor.size();
  }
}

// Returns how many of the checkpoint's vectors the run can use. The optimizer's state is usable
// only if each tensor has the same kind of optimizer as before.
std::size_t usable_vectors(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
                           const std::vector<protocol::OptimizerConfig>& optimizer_configs) {
  const auto locations = locations_in(checkpoint);
  const auto is_moved_as_before = [&](const Tensor& tensor) {
    const Tensor& then = *locations.at(tensor.name).tensor;
    return then.group == tensor.group && is_trained(then.kind) == is_trained(tensor.kind);
  };
  const bool has_state =
      std::ranges::equal(optimizer_configs, checkpoint.optimizer_configs, keep_same_state) &&
      std::ranges::all_of(tensors, is_moved_as_before);
  return has_state ? checkpoint.shards.front().vectors() : 1;
}

}  // namespace

void Checkpoint::read(std::size_t vector, std::uint64_t begin, std::uint64_t count,
                      const std::function<void(std::span<const float>)>& take) const {
  for (const Shard& shard : shards) {
    const std::uint64_t from = std::min(begin, shard.count);
    const std::uint64_t some = std::min(count, shard.count - from);
    const Payload part =
        slice(shard.values, (vector * shard.count + from) * sizeof(float), some * sizeof(float));
    read_in_slices(part, [&](std::span<const std::byte> bytes) {
      take({reinterpret_cast<const float*>(bytes.data()), bytes.size() / sizeof(float)});
    });
    begin -= from;
    count -= some;
  }
}

std::string Checkpoint::position_text() const {
  if (start.empty()) return cat("update ", version);
  return cat("step ", in_units(samples + samples_skipped));
}

// The model and Adam's two moments go to a cloud disk of 125 MB/s. The limit bounds what a wrong
// estimate puts at risk.
Duration estimated_write_time(std::uint64_t model_bytes) {
  constexpr Duration kWriteOfAByte = std::chrono::nanoseconds(24);
  constexpr Duration kMaxEstimate = std::chrono::seconds(15);
  return std::min(kWriteOfAByte * static_cast<std::int64_t>(model_bytes), kMaxEstimate);
}

Status check_finite(std::span<const Tensor> tensors, std::uint64_t begin,
                    std::span<const float> values, Version version) {
  const auto is_allowed = [](float value) { return value < HUGE_VALF; };
  if (is_finite(values)) return {};
  for (const Tensor& tensor : tensors) {
    const std::uint64_t skipped = std::min(begin, tensor.size());
    const auto own = values.first(std::min<std::uint64_t>(values.size(), tensor.size() - skipped));
    begin -= skipped;
    values = values.subspan(own.size());
    if (!is_trained(tensor.kind) || std::ranges::all_of(own, is_allowed)) continue;
    return fail(Code::Corruption, cat("training has diverged: '", tensor.name,
                                      "' is NaN or infinite at step ", version));
  }
  return {};
}

Status check_finite(const Checkpoint& checkpoint) {
  Status finite;
  std::uint64_t begin = 0;
  checkpoint.read(0, 0, UINT64_MAX, [&](std::span<const float> values) {
    if (finite) finite = check_finite(checkpoint.tensors, begin, values, checkpoint.version);
    begin += values.size();
  });
  return finite;
}

std::vector<float> parameters_of(const Checkpoint& checkpoint) {
  std::vector<float> flat;
  checkpoint.read(0, 0, UINT64_MAX, [&](std::span<const float> values) {
    flat.insert(flat.end(), values.begin(), values.end());
  });
  return flat;
}

std::string sha256_of(const Checkpoint& checkpoint) {
  Sha256 hash;
  checkpoint.read(0, 0, UINT64_MAX, [&](auto values) { hash.update(std::as_bytes(values)); });
  return hash.hex();
}

Status fits(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
            std::uint64_t dataset_size) {
  const auto other = [](std::string what) {
    return invalid(std::move(what), "a run goes on with the model and the data that it began with");
  };
  if (dataset_size != checkpoint.dataset_size && !checkpoint.start.empty()) {
    return other(cat("an epoch of the script has ", checkpoint.in_units(dataset_size),
                     " steps, and one of the checkpoint had ",
                     checkpoint.in_units(checkpoint.dataset_size)));
  }
  if (dataset_size != checkpoint.dataset_size) {
    return other(cat("the training set has ", dataset_size, " samples, and the checkpoint's had ",
                     checkpoint.dataset_size));
  }
  const Status same = has_tensors(checkpoint, tensors);
  return same ? same : other(same.error().what);
}

Status has_tensors(const Checkpoint& checkpoint, std::span<const Tensor> tensors) {
  const auto other = [](std::string what) { return invalid(std::move(what)); };
  const auto locations = locations_in(checkpoint);
  for (const Tensor& tensor : tensors) {
    const auto found = locations.find(tensor.name);
    if (found == locations.end()) {
      return other(cat("the checkpoint's model has no '", tensor.name, "'"));
    }
    if (found->second.tensor->shape != tensor.shape) {
      return other(cat("'", tensor.name, "' has another shape than in the checkpoint"));
    }
  }
  if (tensors.size() == locations.size()) return {};
  return other(cat("the model has ", tensors.size(), " tensors, and the checkpoint's has ",
                   locations.size()));
}

bool keep_same_state(const protocol::OptimizerConfig& one, const protocol::OptimizerConfig& other) {
  return one.name == other.name && optim::state_keys(one) == optim::state_keys(other);
}

Payload part_of(const Checkpoint& checkpoint, std::span<const Tensor> tensors, std::uint64_t begin,
                std::uint64_t count,
                const std::vector<protocol::OptimizerConfig>& optimizer_configs,
                const MakeDraft& make_draft) {
  const std::size_t vectors = usable_vectors(checkpoint, tensors, optimizer_configs);
  const std::unique_ptr<Draft> part = make_draft(vectors * count * sizeof(float));
  for (std::size_t v = 0; v < vectors; ++v)
    append_in_order(checkpoint, tensors, v, {begin, count}, *part);
  return part->finish();
}

std::vector<float> scalars_of(const Checkpoint& checkpoint, std::span<const Tensor> tensors) {
  const auto locations = locations_in(checkpoint);
  std::vector<float> scalars;
  for (const Tensor& tensor : tensors) {
    const auto count = std::ssize(checkpoint.scalars) / std::ssize(checkpoint.tensors);
    const auto index = locations.at(tensor.name).tensor - checkpoint.tensors.data();
    const auto first = checkpoint.scalars.begin() + index * count;
    scalars.insert(scalars.end(), first, first + count);
  }
  return scalars;
}

void take_optimizers(Checkpoint& checkpoint, const Checkpoint& earlier,
                     const MakeDraft& make_draft) {
  if (!fits(earlier, checkpoint.tensors, checkpoint.dataset_size)) return;
  std::uint64_t size = 0;
  for (const Checkpoint::Shard& shard : checkpoint.shards) size += shard.count;
  const std::size_t vectors =
      usable_vectors(earlier, checkpoint.tensors, earlier.optimizer_configs);
  const std::unique_ptr<Draft> values = make_draft(vectors * size * sizeof(float));
  append_values(checkpoint, 0, 0, size, *values);
  for (std::size_t v = 1; v < vectors; ++v)
    append_in_order(earlier, checkpoint.tensors, v, {0, size}, *values);
  checkpoint.shards = {{size, values->finish()}};
  checkpoint.optimizer_configs = earlier.optimizer_configs;
  checkpoint.scalars = scalars_of(earlier, checkpoint.tensors);
  checkpoint.optimizer = earlier.optimizer;
  checkpoint.optimizer_lag =
      checkpoint.samples - std::min(checkpoint.samples, earlier.saved_progress().optimizer);
  checkpoint.edits = earlier.edits;
}

}  // namespace paceline::core
