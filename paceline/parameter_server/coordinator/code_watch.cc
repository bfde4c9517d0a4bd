#include "paceline/parameter_server/coordinator/code_watch.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

// The workers of a new machine get ready one after the other. One change is enough for them all.
constexpr Duration kWaitForMoreSpares = std::chrono::seconds(5);

}  // namespace

std::optional<core::Stop> CodeWatch::tick(bool expects_push, Version version) {
  const bool has_stepped = std::exchange(version_, version) != version;
  if (expects_push) owed_at_ = out_.now();
  if (roster_.ready_count() == 0 || strategy_.splits_data()) return std::nullopt;
  std::vector<WorkerId> living = group().workers();
  std::erase_if(
      living, [&](WorkerId id) { return !roster_.has(worker_node(id)) || roster_.has_ended(id); });
  const auto regroup = [](std::string why) {
    return core::Stop{.why = std::move(why), .successor = core::Successor::Coordinator};
  };
  const bool is_stuck = out_.now() - owed_at_ > options_.timeouts.workers;
  if (is_stuck || !group().works_with(living)) {
    return regroup(cat(group().coding().spec, " of ", group().workers().size(),
                       " workers has lost more than ", group().code().stragglers()));
  }
  // A change discards the running step. So one that can wait comes right after an update.
  if (has_stepped && could_grow()) return regroup("the gradient code can employ more workers");
  return std::nullopt;
}

// To make a code takes time, so this examines each set of workers once.
bool CodeWatch::could_grow() {
  if (std::vector<WorkerId> ready = roster_.ready_workers(); ready != ready_) {
    ready_ = std::move(ready);
    ready_since_ = out_.now();
    is_examined_ = std::ranges::all_of(ready_, [&](WorkerId id) { return group().has(id); });
  }
  if (is_examined_) return false;
  const auto may_come = [&](WorkerId id) {
    return !roster_.is_ready(id) && !roster_.has_ended(id);
  };
  if (out_.now() - ready_since_ < kWaitForMoreSpares &&
      std::ranges::any_of(roster_.machines().present_workers(), may_come)) {
    return false;
  }
  is_examined_ = true;
  return group().could_improve(ready_);
}

void CodeWatch::take_ranks(const std::vector<std::uint32_t>& ranks) {
  if (has_warned_ || ranks == ranks_) return;
  ranks_ = ranks;
  const auto warning =
      group().code().no_saving_warning(roster_.tensors(), roster_.partition_samples(), ranks);
  has_warned_ = warning.has_value();
  if (warning) out_.log(core::Level::Warning, *warning);
}

}  // namespace paceline::parameter_server
