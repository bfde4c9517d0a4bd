#include "paceline/core/machines.h"

#include <algorithm>
#include <limits>
#include <utility>

namespace paceline::core {

Machines::Machines(std::vector<Machine> all, std::uint32_t workers) {
  if (all.empty()) all.push_back({.workers = workers, .is_local = true});
  update(std::move(all));
}

Machines::Change Machines::update(std::vector<Machine> all) {
  constexpr std::uint32_t kUnused = std::numeric_limits<std::uint32_t>::max();
  const Machines before = *this;
  all_ = std::move(all);
  std::ranges::fill(index_, kUnused);
  for (std::uint32_t m = 0; m < all_.size(); ++m) {
    const Machine& machine = all_[m];
    const std::uint32_t end = machine.first_worker + machine.workers;
    if (machine.workers > 0) index_.resize(std::max(ranks(), end), kUnused);
    for (std::uint32_t rank = machine.first_worker; rank < end; ++rank) index_[rank] = m;
    if (machine.main_worker) main_ = {*machine.main_worker};
  }
  Change change;
  for (WorkerId id{0}; id.value < ranks(); ++id.value) {
    const bool is_same_host = before.of(id) && of(id) && before.of(id)->id == of(id)->id;
    if (is_same_host && before.is_present(id) == is_present(id)) continue;
    if (before.is_present(id)) change.gone.push_back(id);
    if (is_present(id)) change.come.push_back(id);
    if (of(id) != nullptr && !is_same_host) change.fresh.push_back(id);
  }
  return change;
}

const Machine* Machines::of(WorkerId worker) const {
  const bool is_used = worker.value < ranks() && index_[worker.value] < all_.size();
  return is_used ? &all_[index_[worker.value]] : nullptr;
}

bool Machines::is_present(WorkerId worker) const { return of(worker) && of(worker)->is_present; }

bool Machines::is_local(WorkerId worker) const { return of(worker) && of(worker)->is_local; }

bool Machines::is_trusted(WorkerId worker) const {
  const Machine* const machine = of(worker);
  return machine != nullptr && machine->is_trusted;
}

bool Machines::begins_the_run(WorkerId worker) const {
  const auto here = std::ranges::find_if(all_, &Machine::is_local);
  return here != all_.end() && here->workers == 0 ? share_a_host(worker, main_) : is_local(worker);
}

bool Machines::share_a_host(WorkerId one, WorkerId other) const {
  return of(one) != nullptr && of(one) == of(other);
}

std::vector<WorkerId> Machines::present_workers() const {
  std::vector<WorkerId> found;
  for (WorkerId id{0}; id.value < ranks(); ++id.value) {
    if (is_present(id)) found.push_back(id);
  }
  return found;
}

bool Machines::has_other_hosts() const {
  return std::ranges::any_of(all_, [](const Machine& m) { return m.is_present && !m.is_local; });
}

bool Machines::has_newer_checkpoint(SavedProgress known) const {
  const auto here = std::ranges::find_if(all_, &Machine::is_local);
  if (here != all_.end()) known.raise_to(here->checkpoint);
  return std::ranges::any_of(all_, [&](const Machine& m) { return m.checkpoint.exceeds(known); });
}

bool Machines::may_regain_workers() const {
  return std::ranges::any_of(
      all_, [](const Machine& m) { return m.workers == 0 ? m.is_local : !m.is_present; });
}

}  // namespace paceline::core
