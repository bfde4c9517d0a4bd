#pragma once

#include <cstddef>
#include <string_view>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/tensor.h"
#include "paceline/core/memory_need.h"
#include "paceline/protocol/messages.h"
#include "paceline/python_bridge/records.h"
#include "paceline/runtime/role_process.h"

// The C functions of both engines read a script's description, and write texts for it. Each
// reader throws if the description is wrong.
namespace paceline::script {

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

inline protocol::Profile profile_of(const nlohmann::json& description) {
  const nlohmann::json& given = description.at("profile");
  protocol::Profile profile{.machine = given.at("machine"), .accepted = given.at("accepted")};
  for (const nlohmann::json& each : given.at("facts")) {
    profile.facts.push_back({.topic = each.at("topic"),
                             .name = each.at("name"),
                             .value = each.at("value"),
                             .numbers = each.at("numbers"),
                             .tolerance = each.at("tolerance"),
                             .is_decisive = each.at("is_decisive"),
                             .is_editable = each.at("is_editable")});
  }
  if (const auto place = description.find("placement"); place != description.end())
    place->get_to(profile.placement);
  return profile;
}

inline core::OwnMemory memory_of(const nlohmann::json& description) {
  return {.weights = description.at("weight_bytes"), .training = description.at("training_bytes")};
}

inline runtime::EmbeddedWorker worker_of(const nlohmann::json& description) {
  return {.folder = description.at("folder"),
          .index = description.at("rank"),
          .local = description.at("local"),
          .from_agent = description.at("from_agent"),
          .to_agent = description.at("to_agent")};
}

// Copies as much of the text as fits into `size` bytes, with a zero at its end.
inline void put(std::string_view text, char* to, std::size_t size) {
  if (size > 0) to[text.copy(to, size - 1)] = '\0';
}

}  // namespace paceline::script
