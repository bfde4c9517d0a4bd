#include "paceline/parameter_server/push/coded/coded_bsp.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::parameter_server::coded {

sync::Decision CodedBSP::joined(WorkerId worker, Time) {
  waits_[worker] = false;
  return {.release = {worker}, .reason = cat("worker ", worker, " joins superstep ", superstep_)};
}

sync::Decision CodedBSP::pushed(const PushId& push, Time) {
  const WorkerId worker = push.worker;
  waits_[worker] = true;
  if (!pushes_.emplace(worker, push).second) {
    return {.drop = {push},
            .reason = cat("worker ", worker, " pushed in superstep ", superstep_, " before")};
  }
  const std::uint32_t slot = slot_in(coding_, worker).value_or(worker.value);
  present_.insert(std::ranges::lower_bound(present_, slot), slot);
  if (!code_->can_decode(present_)) {
    return {.reason = cat("worker ", worker, " waits in superstep ", superstep_, ": ",
                          present_.size(), " are there, not yet enough to decode")};
  }
  sync::Decision decision{.apply = {{{}}}};
  for (const auto& [from, made] : pushes_) decision.apply.front().pushes.push_back(made);
  for (const auto& [member, waits] : waits_) {
    (waits ? decision.release : decision.cancel).push_back(member);
  }
  decision.reason = cat("superstep ", superstep_, " is decoded from ", present_.size(), " of ",
                        code_->shape().workers, "; ", decision.cancel.size(), " cancelled");
  std::erase_if(waits_, [](const auto& member) { return !member.second; });
  for (auto& [member, waits] : waits_) waits = false;
  pushes_.clear();
  present_.clear();
  ++superstep_;
  return decision;
}

sync::Decision CodedBSP::left(WorkerId worker, Time) {
  waits_.erase(worker);
  return {.reason = cat("worker ", worker, " left; superstep ", superstep_, " goes on with ",
                        waits_.size())};
}

}  // namespace paceline::parameter_server::coded
