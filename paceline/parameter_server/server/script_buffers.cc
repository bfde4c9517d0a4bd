#include "paceline/parameter_server/server/script_buffers.h"

#include <algorithm>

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
                         Version version, std::span<float> parameters,
                         processing::Processor& processor) {
  const auto is_of_script = [](const HeldPush* push) { return !push->hyperparameters.empty(); };
  const bool is_decoded = update.weights.size() != pushes.size();
  if (is_decoded || std::ranges::none_of(pushes, is_of_script)) return false;
  const HeldPush* chosen = nullptr;
  for (std::size_t i = 0; i < pushes.size(); ++i) {
    if (update.weights[i] == 0 || !is_offered_by(*pushes[i])) continue;
    if (chosen == nullptr || pushes[i]->push < chosen->push) chosen = pushes[i];
  }
  if (chosen == nullptr) return true;
  // A copy on a GPU has a fixed cost, so neighbours share one.
  for (auto place = places_.begin(); place != places_.end();) {
    const std::uint64_t begin = place->begin;
    std::uint64_t count = 0;
    for (; place != places_.end() && place->begin == begin + count; ++place) count += place->count;
    processing::copy(processor, chosen->values().buffer(begin, count),
                     parameters.subspan(begin, count));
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
