#include "paceline/core/checkpoint.h"

#include <algorithm>
#include <map>
#include <string_view>

#include "paceline/base/text.h"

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

// Copies `to.size()` values of a vector, from `begin` on.
void copy(const Checkpoint& checkpoint, std::size_t vector, std::uint64_t begin,
          std::span<float> to) {
  for (const Checkpoint::Shard& shard : checkpoint.shards) {
    if (begin >= shard.count) {
      begin -= shard.count;
      continue;
    }
    const std::size_t some = std::min<std::size_t>(to.size(), shard.count - begin);
    std::ranges::copy(shard.vector(vector).subspan(begin, some), to.begin());
    to = to.subspan(some);
    begin = 0;
    if (to.empty()) return;
  }
}

}  // namespace

Status fits(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
            std::uint64_t dataset_size) {
  const auto other = [](std::string what) {
    return fail(Code::InvalidArgument, std::move(what),
                "a run goes on with the model and the data that it began with");
  };
  if (dataset_size != checkpoint.dataset_size) {
    return other(cat("the training set has ", dataset_size, " samples, and the checkpoint's had ",
                     checkpoint.dataset_size));
  }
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

MutablePayload part_of(const Checkpoint& checkpoint, std::span<const Tensor> tensors,
                       std::uint64_t begin, std::uint64_t count,
                       const std::vector<protocol::OptimizerConfig>& optimizer_configs) {
  const auto locations = locations_in(checkpoint);
  const auto is_moved_as_before = [&](const Tensor& tensor) {
    const Tensor& then = *locations.at(tensor.name).tensor;
    return then.group == tensor.group && then.kind == tensor.kind;
  };
  const bool has_state = optimizer_configs == checkpoint.optimizer_configs &&
                         std::ranges::all_of(tensors, is_moved_as_before);
  const std::size_t vectors = has_state ? checkpoint.shards.front().vectors() : 1;
  const MutablePayload part = HeapPool().take(vectors * count * sizeof(float));
  std::uint64_t at = 0;
  for (const Tensor& tensor : tensors) {
    const std::uint64_t from = std::max(at, begin);
    const std::uint64_t to = std::min(at + tensor.size(), begin + count);
    for (std::size_t v = 0; v < vectors && from < to; ++v) {
      copy(checkpoint, v, locations.at(tensor.name).begin + (from - at),
           floats(part).subspan(v * count + (from - begin), to - from));
    }
    at += tensor.size();
  }
  return part;
}

void take_optimizers(Checkpoint& checkpoint, const Checkpoint& earlier) {
  if (!fits(earlier, checkpoint.tensors, checkpoint.dataset_size)) return;
  std::uint64_t size = 0;
  for (const Checkpoint::Shard& shard : checkpoint.shards) size += shard.count;
  const MutablePayload values =
      part_of(earlier, checkpoint.tensors, 0, size, earlier.optimizer_configs);
  std::uint64_t at = 0;
  for (const Checkpoint::Shard& shard : checkpoint.shards) {
    std::ranges::copy(shard.parameters(), floats(values).subspan(at).begin());
    at += shard.count;
  }
  checkpoint.shards = {{size, values}};
  checkpoint.optimizer_configs = earlier.optimizer_configs;
  checkpoint.scalars = earlier.scalars;
  checkpoint.optimizer = earlier.optimizer;
}

}  // namespace paceline::core
