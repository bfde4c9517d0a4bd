#include <algorithm>
#include <iterator>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/coordinator/coordinator.h"

// A coordinator that comes after another one. It reads from the servers which decisions they have
// carried out, and how far the run's samples are. The workers say what they compute, and go on with
// it unless it was decided or given to another. Those that come late begin a new life.
namespace paceline::core {

namespace {

// Whatever a peer sends: one step, or with local steps two that follow each other in one life.
bool is_sound(const protocol::InFlight& in_flight) {
  const std::vector<protocol::Lease>& steps = in_flight.steps;
  if (steps.size() == 1) {
    return in_flight.is_local || (steps[0].merge_after == 0 && in_flight.samples.size() == 1);
  }
  return steps.size() == 2 && in_flight.is_local && steps[1].incarnation == steps[0].incarnation &&
         steps[1].step == steps[0].step + 1;
}

}  // namespace

// What was said of the run stays; where it stands is yet to be seen.
void Coordinator::begin_after_another(RunStats before) {
  left_.samples = before.samples;
  left_.leased = before.samples_leased;
  stats_ = std::move(before);
  stats_.phase = Phase::Starting;
  stats_.training = false;
  stats_.version = stats_.samples = stats_.samples_skipped = 0;
  stats_.server_silence.clear();
  stats_.saved.reset();
  for (std::uint32_t w = 0; w < stats_.workers.size(); ++w) {
    const auto state = std::exchange(stats_.workers[w].state, WorkerStats::State::Out);
    if (state != WorkerStats::State::Out) left_.workers.insert(WorkerId{w});
  }
  // Those of other hosts may come, or not.
  const auto workers = static_cast<std::uint32_t>(stats_.workers.size());
  if (workers > options_.workers) on(SlotsAdded{workers - options_.workers});
  stats_.workers.resize(options_.workers);
}

void Coordinator::take(NodeId from, const protocol::Decide& decide) {
  if (is_server(from) && state_ == State::Starting) left_.decisions[decide.number] = decide;
}

const protocol::Register& Coordinator::furthest_server() const {
  return *std::ranges::max_element(left_.servers, {}, &protocol::Register::decided);
}

// Once all of them are there, and a worker has said how long an epoch is.
void Coordinator::read_the_servers() {
  if (std::exchange(left_.is_read, true)) return;
  const protocol::Register& server = furthest_server();
  stats_.version = server.version;
  stats_.samples = server.standing.samples;
  stats_.samples_skipped = server.standing.samples_skipped;
  go_on_from(server.standing, true);
}

// ---- steps that were under way ----

// False: the worker begins the new life that it was just given.
bool Coordinator::keep_life(WorkerId id, const protocol::InFlight& in_flight) {
  WorkerState& worker = workers_[id.value];
  if (!is_taking_over() || !is_sound(in_flight) || worker.kept.incarnation != 0) return false;
  const Incarnation life = in_flight.steps.front().incarnation;
  const std::vector<protocol::Grant>& all = furthest_server().given;
  const auto given = std::ranges::find_if(all, [&](const protocol::Grant& each) {
    return each.recipient.node == worker_node(id) && each.recipient.incarnation == life;
  });
  if (given == all.end() || given->is_over || in_flight.is_local != has_streams()) return false;
  // If its last push is decided, it may have begun the next step without the merged model.
  const Step step = given->recipient.step + (given->is_decided ? 1 : 0);
  const auto first = std::ranges::find(in_flight.steps, step, &protocol::Lease::step);
  if (first == in_flight.steps.end() || (given->is_decided && first->merge_after == 0))
    return false;
  read_the_servers();
  const bool is_late = given->version < stats_.version && policy_->drops_late_pushes();
  const std::vector<protocol::Range> samples =
      slice(in_flight.samples, first->used - in_flight.steps.front().used);
  if (is_late || given->version > stats_.version || samples.empty()) return false;
  const Batch batch{samples.front().begin, samples.front().count};
  if (superstep_ ? batch != *superstep_ : !ledger_.lease_these(samples)) return false;
  if (code_) superstep_ = batch;

  roster_.keep(id, life);
  roster_.ready(id);
  left_.workers.erase(id);
  worker.kept = {id, life, step};
  worker.knows_optimizer = life;
  worker.next_step = step;
  worker.lease = *first;
  if (has_streams()) {
    for (const protocol::Range& range : samples)
      worker.samples.push_back({range.begin, range.count});
    worker.pushed = first->used;
    worker.used =
        std::min(in_flight.used - std::min(in_flight.used, first->used), count_of(samples));
  }
  const auto next = given->is_decided ? first : first + 1;
  if (next != in_flight.steps.end()) {
    worker.next = *next;
    worker.next->further.clear();
  }
  worker.lease.further.clear();
  if (given->is_decided) return true;
  worker.goes_on = true;
  worker.pending.push_back({.push = worker.kept,
                            .batch = has_streams() ? Batch{} : batch,
                            .samples_then = stats_.samples,
                            .version = given->version,
                            .held = ServerSet(options_.servers)});
  ++undecided_;
  return true;
}

// It has left again before training went on.
void Coordinator::end_kept_life(WorkerId id) {
  WorkerState& worker = workers_[id.value];
  if (!is_kept(worker.kept)) return;
  protocol::Decide unused;  // the first decision drops all that is left
  drop(worker.kept, unused);
  take_back_samples(id);
  left_.pushes.insert(worker.kept);
  worker.goes_on = false;
  worker.kept.step = ~Step{0};
}

bool Coordinator::is_kept(const PushId& push) const {
  if (push.worker.value >= workers_.size() || push.incarnation == 0) return false;
  const PushId& kept = workers_[push.worker.value].kept;
  return push.incarnation == kept.incarnation && push.step >= kept.step && kept.step != ~Step{0};
}

// Now it is known who takes part, and so how large a superstep is.
void Coordinator::plan_kept_samples() {
  if (ledger_.leased_count() == 0) return;
  const Batch plan = ledger_.plan_with_the_leased(local_steps_ * whole_superstep());
  const auto put_in = [&](Batch& batch) {
    batch.planned = plan.planned;
    batch.superstep = plan.superstep;
  };
  if (superstep_) put_in(*superstep_);
  for (WorkerState& worker : workers_) {
    std::ranges::for_each(worker.samples, put_in);
    for (Pending& pending : worker.pending) put_in(pending.batch);
  }
}

// ---- what does not go on ----

// It belongs to a life of before, and no policy knows of it.
void Coordinator::drop_stray(const PushId& push) {
  if (options_.term == 0 || push.incarnation > first_life(options_.term)) return;
  if (is_kept(push) || !left_.pushes.insert(push).second || state_ != State::Training) return;
  protocol::Decide decide;
  decide.drop.push_back(push);
  issue(std::move(decide));
}

// False: a decision that some servers have carried out, and others not, is not here yet.
bool Coordinator::take_over() {
  std::vector<std::uint64_t> done;
  for (const protocol::Register& server : left_.servers) done.push_back(server.decided);
  const std::uint64_t most = furthest_server().decided;
  if (most == 0 && (options_.resume || furthest_server().version == 0)) {  // nothing has happened
    left_ = {.samples = left_.samples, .leased = left_.leased};
    return true;
  }
  std::vector<protocol::Decide> missing;
  for (std::uint64_t number = std::ranges::min(done) + 1; number <= most; ++number) {
    const auto found = left_.decisions.find(number);
    if (found == left_.decisions.end()) return false;
    missing.push_back(found->second);
  }
  // A server has told of these, and has learned of the decision since, or will.
  std::set<PushId> decided;
  for (const auto& [number, decide] : left_.decisions) {
    decided.insert(decide.drop.begin(), decide.drop.end());
    for (const protocol::Update& update : decide.updates) {
      decided.insert(update.pushes.begin(), update.pushes.end());
    }
  }
  log_.take_over(most, done, std::move(missing), now_);
  for (std::uint32_t s = 0; s < options_.servers; ++s) resend(s, log_.missing(s, now_));
  read_the_servers();
  checkpoint_number_ = most;
  log(Level::Info, cat("took the run over after ", stats_.samples, unit()));
  std::erase_if(left_.pushes, [&](const PushId& push) { return is_kept(push); });
  protocol::Decide decide;
  std::ranges::set_difference(left_.pushes, decided, std::back_inserter(decide.drop));
  left_.pushes.merge(decided);
  issue(std::move(decide));
  left_.servers.clear();
  left_.decisions.clear();
  return true;
}

}  // namespace paceline::core
