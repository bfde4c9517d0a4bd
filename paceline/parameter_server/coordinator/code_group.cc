#include "paceline/parameter_server/coordinator/code_group.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {

std::vector<WorkerId> CodeGroup::workers() const {
  std::vector<WorkerId> workers = coding_.ranks;
  while (workers.size() < coding_.workers)
    workers.push_back({static_cast<std::uint32_t>(workers.size())});
  return workers;
}

std::size_t CodeGroup::count_among(std::span<const WorkerId> available) const {
  return static_cast<std::size_t>(
      std::ranges::count_if(available, [&](WorkerId worker) { return has(worker); }));
}

bool CodeGroup::plan(const CodeLibrary& codes, protocol::Coding coding) {
  auto code = codes.plan(coding);
  if (!code) return false;
  code_ = std::move(*code);
  coding_ = std::move(coding);
  coding_.spec = code_->spec();
  return true;
}

}  // namespace paceline::parameter_server
