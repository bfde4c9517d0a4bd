#include "paceline/launch/partitions.h"

#include <algorithm>
#include <cstdint>

#include "paceline/base/text.h"
#include "paceline/coding/registry.h"
#include "paceline/core/alerts.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/prepared/part_files.h"
#include "paceline/trainers/prepared/prepare.h"

namespace paceline::launch {
namespace {

using core::name_partitions;

std::vector<std::uint32_t> absent_partitions(const trainers::PreparedData& data) {
  std::vector<std::uint32_t> absent;
  for (std::uint32_t index = 0; index < data.manifest.partitions.size(); ++index) {
    if (!std::ranges::binary_search(data.held, index)) absent.push_back(index);
  }
  return absent;
}

bool lacks_validation(const trainers::PreparedData& data) {
  return !data.has_validation && data.manifest.validation.rows > 0;
}

// A machine that trains alone reads all partitions anyway, and no other one could replace a file.
Status verify_all(const trainers::PreparedData& data) {
  for (const trainers::Part& part : data.manifest.partitions) {
    if (auto ok = trainers::verify_part(data.folder, part); !ok) return ok;
  }
  return {};
}

// A worker computes one gradient for each partition. Batch norm then learns to expect the classes
// of one partition, and the model fails on mixed batches. docs/explanation/partitioned-data.md has
// the measurement behind the limit.
bool misleads_batch_norm(const store::RunSpec& spec, const trainers::Manifest& manifest) {
  constexpr double kMaxSkew = 0.7;
  if (!spec.splits_data() || trainers::class_skew(manifest) <= kMaxSkew) return false;
  const auto tensors =
      trainers::tensors(spec.model.name, manifest.schema.input_shape(), manifest.schema.outputs());
  const auto is_batch_norm = [](const Tensor& tensor) {
    return tensor.name.ends_with(".running_mean");
  };
  return tensors && std::ranges::any_of(*tensors, is_batch_norm);
}

}  // namespace

void use_prepared_folder(store::RunSpec& spec, const std::string& folder) {
  spec.data.prepared = folder;
  if (trainers::find_parts(folder).map(&trainers::PreparedData::has_validation).value_or(true))
    return;
  spec.train.evaluate = false;
  spec.train.patience = 0;
  spec.train.target_accuracy.reset();
  spec.train.stop_at_target = false;
}

Status check_holdings(const store::RunSpec& spec, Workers workers) {
  const auto data = trainers::find_parts(spec.data.prepared);
  if (!data) return fail(data.error());
  if (const std::size_t count = data->manifest.partitions.size(); count != spec.data.partitions) {
    return invalid(cat(spec.data.path, " has ", counted(count, "partition"),
                       ", but the run has data.partitions = ", spec.data.partitions),
                   "all machines need the same manifest.json from `paceline partition`",
                   "data.partitions");
  }
  if (data->holds_all()) return workers == Workers::MayGrow ? Status{} : verify_all(*data);
  const std::string lacks =
      cat(spec.data.path, " lacks ", name_partitions(absent_partitions(*data)));
  if (!spec.splits_data()) {
    const bool has_code = spec.code.scheme != "none";
    return invalid(cat(lacks, ", but ", has_code ? spec.code.scheme : spec.sync.policy,
                       " needs all data on each machine"),
                   "copy all partitions here, or train with --sync bsp or --code frc:s=1",
                   has_code ? "code.scheme" : "sync.policy");
  }
  if (workers == Workers::MayGrow) return {};
  return invalid(cat(lacks, ", and no other machine can join"),
                 "add --open, or copy all partitions here", "data.path");
}

std::optional<std::uint32_t> stragglers_of_partitions(const store::RunSpec& spec) {
  if (!spec.splits_data() || spec.data.prepared.empty()) return std::nullopt;
  return coding::repetition_stragglers(spec.code.scheme).value_or(0);  // BSP has no code.
}

bool lacks_partitions(const store::RunSpec::Data& data) {
  if (data.prepared.empty()) return false;
  return !trainers::find_parts(data.prepared)
              .map(&trainers::PreparedData::holds_all)
              .value_or(true);
}

std::vector<std::string> holdings_report(const store::RunSpec& spec) {
  constexpr std::uint64_t kMinStepsInEpoch = 20;
  const store::RunSpec::Data& data = spec.data;
  const auto parts = trainers::find_parts(data.prepared);
  std::vector<std::string> notices;
  if (!parts) return notices;
  if (const std::size_t count = parts->manifest.partitions.size(); count > 1) {
    notices.push_back(parts->holds_all() ? cat("this machine has all ", count, " partitions")
                                         : cat("of ", count, " partitions, this machine has ",
                                               name_partitions(parts->held)));
  }
  const std::uint64_t step = data.partitions * spec.train.batch_size;
  const std::uint64_t rows = parts->manifest.training_set().rows;
  if (spec.splits_data() && rows < kMinStepsInEpoch * step) {
    notices.push_back(cat("warning: a step has a batch for each partition, and so ", step,
                          " of the ", rows,
                          " samples. So few steps may learn little. Use fewer partitions"));
  }
  if (misleads_batch_norm(spec, parts->manifest)) {
    notices.push_back(cat(
        "warning: the partitions have very different classes, and the batch norm of ",
        spec.model.name,
        " sees one partition at a time. That can cost much accuracy. Use a model without batch "
        "norm, such as --set model.name=alexnet_small. "
        "Or shuffle the samples, with --partitions in place of --by-file in `paceline partition`"));
  }
  if (lacks_validation(*parts)) {
    notices.push_back(cat(data.path,
                          " lacks validation-*.npy. While this machine leads, the run "
                          "evaluates nothing, and keeps no best model"));
  }
  return notices;
}

}  // namespace paceline::launch
