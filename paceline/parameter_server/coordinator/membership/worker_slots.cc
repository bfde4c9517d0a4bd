#include "paceline/parameter_server/coordinator/membership/worker_slots.h"

#include "paceline/base/check.h"

namespace paceline::parameter_server {

std::optional<SlotState> next_state(SlotState state, SlotEvent event) {
  using enum SlotState;
  constexpr std::optional<SlotState> no;
  // clang-format off
  static constexpr std::optional<SlotState> kTable[6][8] = {
      //               Join     Release    Push     Cancel     Drain    Leave Lose  GiveUp
      /* Out       */ {Waiting, no,        no,      no,        no,      Out,  no,   no},
      /* Waiting   */ {no,      Computing, no,      no,        Drained, Out,  Away, no},
      /* Computing */ {no,      no,        Waiting, Cancelled, no,      Out,  Away, no},
      /* Cancelled */ {Waiting, no,        no,      no,        no,      Out,  no,   no},
      /* Drained   */ {Waiting, no,        no,      no,        no,      Out,  no,   no},
      /* Away      */ {Waiting, no,        no,      no,        no,      no,   no,   Out},
  };
  // clang-format on
  return kTable[static_cast<std::size_t>(state)][static_cast<std::size_t>(event)];
}

void WorkerSlots::resize(std::uint32_t workers) {
  counts_[static_cast<std::size_t>(SlotState::Out)] += workers - size();
  states_.resize(workers, SlotState::Out);
}

void WorkerSlots::apply(WorkerId worker, SlotEvent event, Time now) {
  SlotState& state = states_[worker.value];
  const std::optional<SlotState> next = next_state(state, event);
  PACELINE_CHECK(next.has_value(), "a worker's slot follows the table of transitions");
  if (state == SlotState::Away) away_since_.erase(worker);
  if (*next == SlotState::Away) away_since_[worker] = now;
  --counts_[static_cast<std::size_t>(state)];
  ++counts_[static_cast<std::size_t>(*next)];
  state = *next;
}

}  // namespace paceline::parameter_server
