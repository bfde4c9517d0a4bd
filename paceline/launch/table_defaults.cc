#include "paceline/launch/table_defaults.h"

#include <algorithm>
#include <filesystem>

#include "paceline/base/text.h"

namespace paceline::launch {

bool describes_table(const store::RunSpec::Data& data) {
  return data != store::RunSpec::Data{.name = data.name, .path = data.path};
}

bool names_table(const store::RunSpec& given, const store::KeySet& keys) {
  if (keys.contains("data.name")) return given.data.is_table();
  const std::string& path = given.data.path;
  std::error_code error;
  return describes_table(given.data) || path.ends_with(".csv") || path.ends_with(".npy") ||
         std::filesystem::is_regular_file(path, error);
}

std::vector<store::Override> table_defaults(const store::RunSpec& given, const store::KeySet& keys,
                                            std::uint64_t rows) {
  constexpr std::uint64_t kEvaluations = 20;
  store::RunSpec spec = given;
  if (!spec.train.samples && !spec.train.epochs)
    spec.train.samples = std::clamp<std::uint64_t>(2'000'000, 5 * rows, 40 * rows);
  store::complete(spec, rows);
  // A push costs more than the gradient of a few rows, so a large table gets larger batches.
  const std::uint64_t batch_size = std::clamp<std::uint64_t>(rows / 100, 8, 256);
  std::vector<store::Override> defaults{
      {"data.name", "table"},
      {"train.samples", cat(*spec.train.samples)},
      {"train.batch_size", cat(batch_size)},
      {"train.eval_every_samples", cat(*spec.train.samples / kEvaluations)},
      {"optimizer.name", "adamw"},
      {"optimizer.lr", "0.003"},
      {"optimizer.schedule.name", "cosine"},
      {"optimizer.schedule.warmup", "0.05"},
      {"cluster.servers", "1"}};
  // A small table overfits, so it needs more weight decay. The same value
  // would be far too large for an optimizer that adds the decay to the gradient.
  if (!keys.contains("optimizer.name") || given.optimizer.config.name == "adamw") {
    const double decay = std::min(2.0, 600 / static_cast<double>(rows));
    defaults.push_back({"optimizer.weight_decay", significant(decay, 2)});
  }
  return defaults;
}

}  // namespace paceline::launch
