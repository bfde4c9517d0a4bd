#include "paceline/parameter_server/server/script_buffers.h"

#include <algorithm>

#include "paceline/base/copy.h"

namespace paceline::parameter_server {

ScriptBuffers::ScriptBuffers(std::span<const ShardPart> parts) {
  std::uint64_t begin = 0;
  for (std::uint32_t tensor = 0; tensor < parts.size(); ++tensor) {
    const ShardPart& part = parts[tensor];
    if (part.kind == TensorKind::Buffer) places_.push_back({tensor, part.group, begin, part.count});
    begin += part.count;
  }
}

bool ScriptBuffers::take(const protocol::Update& update, std::span<const HeldPush* const> pushes,
                         Version version, std::span<float> parameters) {
  const auto is_of_script = [](const HeldPush* push) { return !push->hyperparameters.empty(); };
  const bool is_decoded = update.weights.size() != pushes.size();
  if (is_decoded || std::ranges::none_of(pushes, is_of_script)) return false;
  const HeldPush* chosen = nullptr;
  for (std::size_t i = 0; i < pushes.size(); ++i) {
    if (update.weights[i] == 0 || !is_offered_by(*pushes[i])) continue;
    if (chosen == nullptr || pushes[i]->push < chosen->push) chosen = pushes[i];
  }
  if (chosen == nullptr) return true;
  for (const Place& place : places_) {
    copy_to(chosen->values().buffer(place.begin, place.count),
            parameters.subspan(place.begin).begin());
  }
  taken_ = version;
  return true;
}

bool ScriptBuffers::is_offered_by(const HeldPush& push) const {
  const auto is_offered = [&](const Place& place) {
    return place.group < push.hyperparameters.size() &&
           push.values().buffer(place.begin, place.count).size() == place.count &&
           !std::ranges::binary_search(push.hyperparameters[place.group].skipped, place.tensor);
  };
  return push.version >= taken_ && std::ranges::all_of(places_, is_offered);
}

}  // namespace paceline::parameter_server
