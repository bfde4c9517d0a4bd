#include "paceline/trainers/prepared/data_set.h"

#include <algorithm>
#include <memory>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/trainers/prepared/part_files.h"
#include "paceline/trainers/prepared/prepare.h"

namespace paceline::trainers {
namespace {

// Finds a sample's partition, and maps each partition on demand.
class MappedPartitions {
 public:
  explicit MappedPartitions(PreparedData data)
      : data_(std::move(data)), mapped_(data_.manifest.partitions.size()) {
    for (const Part& part : data_.manifest.partitions)
      starts_.push_back(starts_.back() + part.rows);
  }

  Status open(std::size_t index) {
    if (mapped_[index].read) return {};
    const Part& part = data_.manifest.partitions[index];
    if (!std::ranges::binary_search(data_.held, index)) {
      return fail(Code::NotFound, cat("the run asks for ", part.name, ", which is not here"),
                  "copy its files here, and join again", data_.folder.string());
    }
    return map_part(data_.folder, part, data_.manifest.schema).map([&](Examples examples) {
      mapped_[index] = std::move(examples);
    });
  }

  Status open_samples(std::span<const std::uint64_t> samples) {
    for (const std::uint64_t sample : samples) {
      if (sample >= starts_.back()) {
        return invalid(cat("the run asks for sample ", sample, " of only ", starts_.back()),
                       "use the run's data", data_.folder.string());
      }
      const std::size_t index = partition_of(sample);
      if (auto ok = open(index); !ok) return ok;
      unchecked_.insert(index);
    }
    return {};
  }

  Status check_unchanged() {
    for (const std::size_t index : std::exchange(unchecked_, {})) {
      if (auto ok = mapped_[index].check_unchanged(); !ok) return ok;
    }
    return {};
  }

  float read(std::uint64_t sample, float* inputs) const {
    const std::size_t index = partition_of(sample);
    return mapped_[index].read(sample - starts_[index], inputs);
  }

 private:
  std::size_t partition_of(std::uint64_t sample) const {
    return static_cast<std::size_t>(std::ranges::upper_bound(starts_, sample) - starts_.begin()) -
           1;
  }

  PreparedData data_;
  std::vector<std::uint64_t> starts_{0};  // [partitions + 1] Index of the first sample.
  std::vector<Examples> mapped_;          // [partitions] Empty before the first use.
  std::set<std::size_t> unchecked_;       // Partitions in use since the last check_unchanged().
};

}  // namespace

Result<DataInfo> describe_data(const store::RunSpec::Data& data) {
  if (data.is_builtin()) {
    return find_data(data.name).map([](const DataSource* source) {
      const auto image_bytes = static_cast<std::uint64_t>(source->shape.size());
      return DataInfo{.shape = source->shape,
                      .outputs = source->classes,
                      .train_samples = source->train_samples,
                      .test_samples = source->test_samples,
                      .worker_bytes = source->train_samples * image_bytes,
                      .inputs = describe_inputs(*source)};
    });
  }
  return read_manifest(data.prepared).map([](const Manifest& manifest) {
    return DataInfo{.shape = manifest.schema.input_shape(),
                    .outputs = manifest.schema.outputs(),
                    .train_samples = manifest.training_set().rows,
                    .test_samples = manifest.validation.rows,
                    .inputs = manifest.inputs(),
                    .manifest = manifest};
  });
}

Result<Examples> open_test_set(const store::RunSpec::Data& data) {
  if (data.is_builtin()) return load_examples(data.name, data.path, Split::Test);
  return read_manifest(data.prepared).and_then([&](const Manifest& manifest) {
    return map_part(data.prepared, manifest.validation, manifest.schema);
  });
}

Result<TrainingSet> open_training_set(const store::RunSpec& spec) {
  if (spec.data.is_builtin()) {
    return load_examples(spec.data.name, spec.data.path, Split::Train).map([](Examples examples) {
      return TrainingSet{std::move(examples)};
    });
  }
  const auto data = find_parts(spec.data.prepared);
  if (!data) return fail(data.error());
  const auto mapped = std::make_shared<MappedPartitions>(*data);
  if (!(spec.splits_data() && data->holds_all())) {
    for (const std::uint32_t index : data->held) {
      if (auto ok = mapped->open(index); !ok) return fail(ok.error());
    }
  }
  const Manifest& manifest = data->manifest;
  TrainingSet set{
      .examples = {.shape = manifest.schema.input_shape(),
                   .outputs = manifest.schema.outputs(),
                   .size = manifest.training_set().rows,
                   .read = std::bind_front(&MappedPartitions::read, mapped),
                   .check_unchanged = std::bind_front(&MappedPartitions::check_unchanged, mapped)},
      .open_samples = std::bind_front(&MappedPartitions::open_samples, mapped)};
  if (manifest.partitions.size() > 1) set.partitions = {manifest.partition_sizes(), data->held};
  return set;
}

}  // namespace paceline::trainers
