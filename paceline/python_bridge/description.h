#pragma once

#include <exception>
#include <string>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/tensor.h"
#include "paceline/core/memory_need.h"
#include "paceline/protocol/messages.h"
#include "paceline/runtime/child/role_process.h"

namespace paceline::protocol {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ScriptPhase, training, growth, first_step, step, epoch, lingers)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Auditing, is_possible, can_add_dry_runs, may_count,
                                   has_sub_batches, has_private_samples)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Placement, machine, backend, device)

}  // namespace paceline::protocol

// A script describes itself in a JSON document when it joins a run. The document has the worker's
// settings, the model's tensors and the fields of protocol::Enroll or
// parameter_server::TrainerInfo:
//
//   {"folder": "...", "rank": 0, "local": 0, "from_agent": 5, "to_agent": 6,
//    "tensors": [{"name": "w", "shape": [3, 3], "is_buffer": false, "aliases": []}], ...}
//
// The readers below throw if a key is missing or has another type.
namespace paceline::python_bridge {

inline std::vector<Tensor> tensors_of(const nlohmann::json& description) {
  std::vector<Tensor> tensors;
  for (const nlohmann::json& each : description.at("tensors")) {
    const TensorKind trained =
        each.value("is_table", false) ? TensorKind::Table : TensorKind::Trained;
    tensors.push_back({.name = each.at("name"),
                       .shape = each.at("shape"),
                       .kind = each.at("is_buffer") ? TensorKind::Buffer : trained,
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

inline core::ModelDevice device_of(const nlohmann::json& description) {
  const nlohmann::json& device = description.at("device");
  const std::uintptr_t address = device.at("address");
  // NOLINTNEXTLINE(performance-no-int-to-ptr): only the driver uses it.
  return {reinterpret_cast<const void*>(address), device.at("torch_folder")};
}

inline runtime::EmbeddedWorker worker_of(const nlohmann::json& description) {
  return {.folder = description.at("folder"),
          .index = description.at("rank"),
          .local = description.at("local"),
          .from_agent = description.at("from_agent"),
          .to_agent = description.at("to_agent")};
}

// Parses the text and returns the Result of `read`. An exception becomes an error.
template <typename Read>
std::invoke_result_t<Read&, const nlohmann::json&> with_description(const std::string& text,
                                                                    Read read) {
  try {
    const auto description = parse_json<nlohmann::json>(text, kLocalJson);
    if (!description) return fail(description.error());
    return read(*description);
  } catch (const std::exception& problem) {
    return invalid(problem.what());
  }
}

}  // namespace paceline::python_bridge
