#pragma once

#include <cstddef>
#include <string_view>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/tensor.h"

// The C functions of both back ends read a script's description, and write texts for it.
namespace paceline::script {

// Throws if the description is wrong.
inline std::vector<Tensor> tensors_of(const nlohmann::json& description) {
  std::vector<Tensor> tensors;
  for (const nlohmann::json& each : description.at("tensors")) {
    tensors.push_back({.name = each.at("name"),
                       .shape = each.at("shape"),
                       .kind = each.at("is_buffer") ? TensorKind::Buffer : TensorKind::Trained,
                       .aliases = each.at("aliases"),
                       .group = each.value("group", 0U)});
  }
  return tensors;
}

// Copies as much of the text as fits into `size` bytes, with a zero at its end.
inline void put(std::string_view text, char* to, std::size_t size) {
  if (size > 0) to[text.copy(to, size - 1)] = '\0';
}

}  // namespace paceline::script
