#include "paceline/cluster/best_model_search.h"

#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {

// A run that is cut short has little time, and needs its coordinator to save the last model.
bool BestModelSearch::advance(const ClusterMap& map) {
  const Host* const source = map.is_cut_short() ? nullptr : find_source(map);
  if (fetch_ && (source == nullptr || source->id != fetch_->from)) fetch_.reset();
  if (source == nullptr) return false;
  Turn& turn = parts_.turn;
  if (fetch_ || !turn.has_come(attempts_.at(source->id).retry_at)) return true;
  fetch_ = {
      .from = source->id, .part = core::ModelPart::BestModel, .is_urgent = true, .asked = turn.now};
  turn.emit(*fetch_);
  return true;
}

// Returns null if no host can provide a better model than this host has.
const Host* BestModelSearch::find_source(const ClusterMap& map) {
  constexpr int kMaxAttempts = 3;
  core::SavedProgress best = fetched_;
  if (const Host* const self = map.find(parts_.self)) best.raise_to(self->offer.checkpoint);
  std::erase_if(attempts_, [&](const auto& each) { return map.find(each.first) == nullptr; });
  const Host* source = nullptr;
  for (const Host& host : map.hosts) {
    const core::SavedProgress offered = offered_checkpoint(host);
    if (!offered.has_better_model(best)) continue;
    Attempts& attempts = attempts_[host.id];
    if (attempts.loss != offered.best_loss) attempts = {offered.best_loss, kMaxAttempts};
    if (attempts.left == 0) continue;
    best = offered;
    source = &host;
  }
  return source;
}

void BestModelSearch::take(const CheckpointFetched& fetched) {
  if (fetch_ != fetched.fetch) return;
  fetch_.reset();
  Attempts& attempts = attempts_.at(fetched.fetch.from);
  const bool may_pass = !fetched.progress && fetched.progress.error().code == Code::Unavailable;
  attempts.left = may_pass ? attempts.left - 1 : 0;  // The host may have less than it has offered.
  attempts.retry_at = parts_.turn.now + parts_.options.election_timeout;
  if (fetched.progress) return fetched_.raise_to(*fetched.progress);
  if (attempts.left > 0) return;
  parts_.turn.notify(cat("warning: the run goes on without the best model of another machine: ",
                         to_string(fetched.progress.error())));
}

// Among equal models, the one on a host that answers is easier to get.
std::optional<core::RemoteBestModel> best_model_elsewhere(const ClusterMap& map, HostId self) {
  const auto rank = [](const Host& host) {
    return std::pair(*host.offer.checkpoint.best_loss, host.presence == Presence::Lost);
  };
  const Host* best = nullptr;
  for (const Host& host : map.hosts) {
    if (host.id == self || !host.is_trusted || !host.offer.checkpoint.best_loss) continue;
    if (best == nullptr || rank(host) < rank(*best)) best = &host;
  }
  if (best == nullptr) return std::nullopt;
  return core::RemoteBestModel{name_of(map, best->id), *best->offer.checkpoint.best_loss};
}

}  // namespace paceline::cluster
