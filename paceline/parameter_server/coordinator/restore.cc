#include "paceline/parameter_server/coordinator/restore.h"

#include <algorithm>
#include <limits>
#include <tuple>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/agreement.h"

namespace paceline::parameter_server {

Restore::Restore(Parts parts)
    : parts_(parts), model_(parts.options.history.resume), waits_since_(parts.out.now()) {
  for (const WorkerId worker : parts_.machines.present_workers()) {
    if (parts_.machines.is_trusted(worker)) awaited_.insert(worker);
  }
}

// ---- offers ----

void Restore::take(WorkerId worker, const protocol::Join& join) {
  const auto known = offers_.find(worker);
  if (known != offers_.end() && known->second.cached == join.cached) return;
  forget(worker);
  if (!join.cached || !parts_.machines.is_trusted(worker) || rejected_.contains(worker)) return;
  if (join.parameter_count == 0 || join.parameter_count != float_count(join.tensors)) return;
  if (model_ && !fits(*model_, join.tensors, join.dataset_size)) return;
  offers_[worker] = join;
}

void Restore::forget(WorkerId worker) {
  awaited_.erase(worker);
  offers_.erase(worker);
  if (fetch_ && fetch_->worker == worker) fetch_.reset();
}

void Restore::reject(WorkerId worker, const std::string& why) {
  parts_.out.log(core::Level::Warning,
                 cat("the run goes on without the weights of worker ", worker, ": ", why),
                 core::about(worker));
  rejected_.insert(worker);
  forget(worker);
}

// Returns null if no worker has newer weights than the model. The main worker wins a tie, because
// a main script's weights are never quantized. Next comes a local worker, which needs no network.
std::optional<WorkerId> Restore::best_worker() const {
  const auto best = std::ranges::max_element(offers_, {}, [&](const auto& each) {
    return std::tuple(offered(each.first), each.first == parts_.machines.main(),
                      parts_.machines.is_local(each.first));
  });
  if (best == offers_.end() || offered(best->first) <= progress().weights) return std::nullopt;
  return best->first;
}

// ---- the choice ----

bool Restore::advance() {
  give_up_if_late();
  if (fetch_) return false;
  // No worker has an optimizer state, so the agent can fetch that before all offers are there.
  if (awaits_checkpoint(std::numeric_limits<std::uint64_t>::max()) || !awaited_.empty())
    return false;
  const std::optional<WorkerId> best = best_worker();
  if (awaits_checkpoint(best ? offered(*best) : progress().weights)) return false;
  if (!best) return true;
  fetch_ = {*best, parts_.options.make_draft(offers_.at(*best).parameter_count * sizeof(float))};
  waits_since_ = parts_.out.now();
  ask();
  return false;
}

// `weights` is the progress of the newest weights that need no checkpoint.
bool Restore::awaits_checkpoint(std::uint64_t weights) {
  const core::SavedProgress known{weights, progress().optimizer};
  const bool awaits = parts_.machines.has_newer_checkpoint(known);
  parts_.stats.awaits_beyond = awaits ? std::optional(known) : std::nullopt;
  return awaits;
}

void Restore::give_up_if_late() {
  const Time now = parts_.out.now();
  const Duration timeout = parts_.options.timeouts.silence;
  // A script that has not joined by now is still starting, and has no weights.
  if (now - waits_since_ > timeout) awaited_.clear();
  if (fetch_ && now - waits_since_ > 2 * timeout) reject(fetch_->worker, "it does not send them");
}

// ---- the weights of a worker ----

void Restore::ask() {
  fetch_->ping = parts_.detector.last_ping();
  parts_.out.send(
      worker_node(fetch_->worker),
      protocol::FetchWeights{offers_.at(fetch_->worker).cached->version, fetch_->bytes});
}

// A link keeps its order. So a piece that has not come before the answer to a later Ping is lost.
void Restore::take(WorkerId worker, const protocol::Pong& pong) {
  if (fetch_ && fetch_->worker == worker && pong.number > fetch_->ping) ask();
}

void Restore::take(WorkerId worker, const protocol::Chunk& chunk, const Payload& payload) {
  if (!fetch_ || fetch_->worker != worker || chunk.offset != fetch_->bytes) return;
  const protocol::Join& offer = offers_.at(worker);
  if (chunk.number != offer.cached->version) return;
  const std::uint64_t missing = offer.parameter_count * sizeof(float) - fetch_->bytes;
  const std::uint64_t size = size_of(payload);
  if (size == 0 || size > missing) return reject(worker, "they have the wrong size");
  fetch_->weights->append(payload->bytes());
  fetch_->bytes += size;
  waits_since_ = parts_.out.now();
  size == missing ? finish_fetch() : ask();
}

void Restore::finish_fetch() {
  const Fetch fetch = *std::exchange(fetch_, std::nullopt);
  const protocol::Join& offer = offers_.at(fetch.worker);
  const auto& [version, reached] = *offer.cached;
  core::Checkpoint model{.shards = {{offer.parameter_count, fetch.weights->finish()}},
                         .tensors = offer.tensors,
                         .inputs = {offer.inputs.begin(), offer.inputs.end()},
                         .start = offer.start,
                         .seed = parts_.options.seed,
                         .dataset_size = offer.dataset_size,
                         .version = version,
                         .samples = reached.samples,
                         .samples_skipped = reached.samples_skipped,
                         .settled = reached.settled,
                         .policy_state = reached.policy,
                         .facts = core::facts_of(offer.profile, offer.untrained),
                         .optimizer_lag = reached.samples};
  if (const Status finite = core::check_finite(model); !finite)
    return reject(fetch.worker, to_string(finite.error()));
  if (model_) {
    core::take_optimizers(model, *model_, parts_.options.make_draft);
    model.facts = model_->facts;
  }
  model_ = std::make_shared<const core::Checkpoint>(std::move(model));
  parts_.out.log(core::Level::Info, cat("worker ", fetch.worker, " has the newest weights"));
}

}  // namespace paceline::parameter_server
