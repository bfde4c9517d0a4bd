#include "paceline/trainers/prepared/data_set.h"

#include "paceline/trainers/prepared/part_files.h"

namespace paceline::train {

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
                    .train_samples = manifest.train.rows,
                    .test_samples = manifest.validation.rows,
                    .inputs = manifest.inputs(),
                    .manifest = manifest};
  });
}

Result<Examples> open_examples(const store::RunSpec::Data& data, Split split) {
  if (data.is_builtin()) return load_examples(data.name, data.path, split);
  return read_manifest(data.prepared).and_then([&](const Manifest& manifest) {
    const Part& part = split == Split::Train ? manifest.train : manifest.validation;
    return map_part(data.prepared, part, manifest.schema);
  });
}

}  // namespace paceline::train
