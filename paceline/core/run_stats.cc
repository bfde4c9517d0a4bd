#include "paceline/core/run_stats.h"

#include <algorithm>
#include <set>
#include <string_view>

#include "paceline/base/text.h"

namespace paceline::core {

std::string_view to_string(Phase phase) {
  switch (phase) {
    case Phase::Starting:
      return "starting";
    case Phase::Training:
      return "training";
    case Phase::Finishing:
      return "finishing";
    case Phase::Done:
      return "done";
  }
  return "unknown";
}

std::string_view to_string(AlertKind kind) {
  switch (kind) {
    case AlertKind::Difference:
      return "difference";
    case AlertKind::Outlier:
      return "outlier";
    case AlertKind::Drift:
      return "drift";
    case AlertKind::Hang:
      return "hang";
    case AlertKind::Memory:
      return "memory";
    case AlertKind::Divergence:
      return "divergence";
  }
  return "unknown";
}

std::string_view to_string(FailureCause cause) {
  switch (cause) {
    case FailureCause::Signal:
      return "signal";
    case FailureCause::Exit:
      return "exit";
    case FailureCause::Connection:
      return "connection";
    case FailureCause::Silence:
      return "silence";
    case FailureCause::Hang:
      return "hang";
    case FailureCause::Memory:
      return "memory";
    case FailureCause::Outlier:
      return "outlier";
    case FailureCause::Late:
      return "late";
    case FailureCause::Error:
      return "error";
  }
  return "unknown";
}

std::string to_string(const LinkStats& link) {
  const auto short_text = [](double value) { return fixed(value, value < 10 ? 1 : 0); };
  return cat(short_text(1e3 * link.round_trip), " ms round trip and ",
             short_text(8e-6 * link.bytes_per_second), " Mbit/s");
}

std::vector<LayerStats> largest_layers(std::span<const Tensor> tensors,
                                       std::span<const std::uint32_t> ranks,
                                       const LowRankSize& size_at) {
  constexpr std::size_t kShown = 12;
  std::vector<LayerStats> layers;
  for (std::size_t i = 0; i < std::min(tensors.size(), ranks.size()); ++i) {
    const TensorShape shape = tensors[i].matrix();
    if (shape.columns <= 1) continue;
    const auto floats = size_at(shape, ranks[i]);
    layers.push_back(
        {tensors[i].name, shape, floats ? ranks[i] : 0, floats.value_or(shape.size())});
  }
  std::ranges::stable_sort(layers, std::greater(),
                           [](const LayerStats& layer) { return layer.shape.size(); });
  layers.resize(std::min(layers.size(), kShown));
  return layers;
}

std::uint64_t quantile(const std::map<std::uint64_t, std::uint64_t>& histogram, double share) {
  std::uint64_t total = 0;
  for (const auto& [value, count] : histogram) total += count;
  std::uint64_t seen = 0;
  for (const auto& [value, count] : histogram) {
    seen += count;
    if (static_cast<double>(seen) >= share * static_cast<double>(total)) return value;
  }
  return 0;
}

bool is_statistical(const Difference& difference) {
  constexpr std::string_view kKinds[] = {"random_draws", "batch_norm", "rounding", "overflow",
                                         "bfloat16"};
  return std::ranges::count(kKinds, difference.kind) > 0;
}

bool add_reason(std::vector<Difference>& reasons, Difference reason) {
  constexpr std::size_t kMaxReasons = 100;
  const bool is_known = std::ranges::count(reasons, reason.kind, &Difference::kind) > 0;
  if (is_known || reasons.size() >= kMaxReasons) return false;
  reasons.push_back(std::move(reason));
  return true;
}

bool could_train_alone(const RunStats& stats) {
  if (stats.model.data_set.partitions.names.size() < 2) return true;
  std::map<std::string_view, std::size_t> held;  // Partitions by machine.
  for (const PartitionStats& partition : stats.partitions) {
    std::set<std::string_view> machines;
    for (const WorkerId holder : partition.holders) {
      if (holder.value < stats.workers.size()) machines.insert(stats.workers[holder.value].machine);
    }
    for (const std::string_view machine : machines) {
      if (++held[machine] == stats.partitions.size()) return true;
    }
  }
  return false;
}

}  // namespace paceline::core
