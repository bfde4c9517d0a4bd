#pragma once

#include <string_view>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/trainers/prepared/manifest.h"
#include "paceline/trainers/prepared/part_files.h"

namespace paceline::trainers {

// Whatever manifest the parser accepts must be safe to use.
inline void fuzz_manifest(std::string_view bytes) {
  const auto manifest = parse_manifest(bytes);
  if (!manifest) return;
  const Schema& schema = manifest->schema;
  PACELINE_CHECK(parse_manifest(to_json_text(*manifest)) == *manifest, "it survives its JSON");
  PACELINE_CHECK(parse_schema(manifest->inputs()) == schema, "a checkpoint has the schema");
  (void)baseline_of(*manifest);
  for (const Part& part : manifest->partitions) (void)bytes_of(part, schema);
  std::vector<float> inputs(static_cast<std::size_t>(schema.input_shape().size()));
  std::vector<float> codes;
  for (const Column& feature : schema.features) codes.push_back(feature.standardized(1));
  schema.image ? standardize(*schema.image, inputs)
               : expand(schema.features, codes.data(), inputs.data());
}

}  // namespace paceline::trainers
