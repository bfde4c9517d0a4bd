#include "paceline/core/worker/worker.h"

#include <algorithm>
#include <utility>

#include "paceline/algo/compression/compressor.h"
#include "paceline/base/text.h"
#include "paceline/core/coordinator/ledger.h"
#include "paceline/core/shards.h"

namespace paceline::core {
namespace {

constexpr Duration kTick = std::chrono::milliseconds(500);
constexpr Duration kDrainWithin = std::chrono::seconds(60);

}  // namespace

Worker::Worker(WorkerOptions options, BufferPool& pool)
    : options_(std::move(options)), pool_(pool), retry_wait_(options_.retry) {}

Outputs Worker::step(Time now, const Input& input) {
  Outputs outputs;
  step(now, input, outputs);
  return outputs;
}

void Worker::step(Time now, const Input& input, Outputs& outputs) {
  out_.swap(outputs);
  now_ = now;
  if (!stopped_) std::visit([this](const auto& what) { on(what); }, input);
  out_.swap(outputs);
}

void Worker::send(NodeId to, protocol::Message message, Payload payload) {
  out_.emplace_back(Send{to, std::move(message), std::move(payload)});
}

void Worker::fail(ExitCode exit_code, const std::string& why) {
  if (coordinator_up_) {
    send(kCoordinator, protocol::Failed{exit_code, why});
  }
  out_.emplace_back(Stop{exit_code, why});
  stopped_ = true;
}

Worker::Server* Worker::server_of(NodeId node) {
  if (node.role != Role::Server || node.index >= servers_.size()) return nullptr;
  return &servers_[node.index];
}

// ---- into the run ----

void Worker::on(const Started&) {
  coordinator_heard_ = now_;
  ticked_ = now_;
  out_.emplace_back(Connect{kCoordinator, options_.coordinator});
  out_.emplace_back(SetTimer{TimerId::Tick, now_ + kTick});
}

void Worker::join() {
  is_welcome_ = false;
  ++attempt_;
  progressed();
  send_join();
}

void Worker::send_join() {
  send(kCoordinator,
       protocol::Join{options_.life, attempt_, options_.parameter_count, options_.dataset_size,
                      options_.tensors, options_.inputs, options_.reads_ahead, options_.untrained,
                      options_.rules, options_.policy, options_.local_steps, options_.start,
                      options_.max_steps, options_.own_steps && pushed_.push.incarnation != 0,
                      in_flight()});
}

void Worker::do_without_coordinator() {
  is_welcome_ = false;
  if (begun_.empty()) return abandon();
  std::erase_if(leases_, [&](const protocol::Lease& lease) { return lease.step >= next_step_; });
  keeps_.reset();
}

protocol::InFlight Worker::in_flight() const {
  if (begun_.empty()) return {};
  if (!uses_stream()) return {{begun_.back()}, ranges_of(begun_.back())};
  if (used_ < samples_.used) return {};  // the run has taken its samples back
  protocol::InFlight in_flight{begun_, stream_, std::max(computed_, samples_.used), true};
  for (protocol::Lease& step : in_flight.steps) {  // it may have been called since
    const auto newest = std::ranges::find(leases_, step.step, &protocol::Lease::step);
    if (newest != leases_.end()) step.local_steps = newest->local_steps;
  }
  return in_flight;
}

// Forgets this life: nothing of it may reach the next one.
void Worker::abandon() {
  incarnation_ = 0;
  ready_ = false;
  next_step_ = 0;
  local_ = {};
  samples_ = {};
  used_ = 0;
  unpushed_ = 0;
  has_model_ = false;
  leases_.clear();
  begun_.clear();
  stream_.clear();
  before_stream_ = computed_ = 0;
  maker_ = nullptr;
  is_wanted_ = false;
  done_.reset();
  idle_since_.reset();
  keeps_.reset();
  for (Server& server : servers_) {
    server.initial = nullptr;
    server.parameters = nullptr;
    server.pushed.reset();
    server.question.reset();
  }
}

void Worker::take(NodeId from, const protocol::Welcome& welcome) {
  if (from != kCoordinator || welcome.attempt != attempt_) return;
  if (!std::exchange(is_welcome_, true) && welcome.incarnation != incarnation_) abandon();
  if (incarnation_ == 0) {
    incarnation_ = welcome.incarnation;
    options_.start = welcome.start;  // another coordinator may hear of it from this worker first
    progressed();
    if (!settle(welcome)) return;
  }
  if (incarnation_ == welcome.incarnation && welcome.initialise) initialise();
  ready_if_prepared();
}

// Where the shards are, and how pushes are made. False: the worker has failed.
bool Worker::settle(const protocol::Welcome& welcome) {
  MakerOptions making{.worker = options_.id,

                      .seed = welcome.seed,
                      .shards = welcome.shards,
                      .tensors = options_.tensors,
                      .coding = welcome.coding,
                      .local = welcome.local,
                      .compression = welcome.compression,

                      .pool = &pool_};
  std::ranges::sort(making.shards, {}, &protocol::Shard::server);
  std::vector<Server> servers(making.shards.size());
  std::uint64_t end = 0;  // of the shards so far
  for (std::uint32_t s = 0; s < servers.size(); ++s) {
    const protocol::Shard& shard = making.shards[s];
    const std::uint64_t left = options_.parameter_count - end;
    const bool is_last = s + 1 == servers.size();
    const bool fits = is_last ? shard.count == left : shard.count < left;
    if (shard.server != s || shard.begin != end || !fits) {
      fail(ExitCode::Bug, "the coordinator's shards do not fit the model");
      return false;
    }
    end += shard.count;
    const bool is_known = s < servers_.size() && servers_[s].address == shard.address;
    servers[s].up = is_known && servers_[s].up;
    servers[s].address = shard.address;
    servers[s].count = shard.count;
    servers[s].bytes = compression::make_compressor(
                           compression::parameters_beside(welcome.compression), shard.count,
                           matrices_in(options_.tensors, shard.begin, shard.begin + shard.count))
                           ->size();
    servers[s].since = now_;
  }
  auto maker = make_push_maker(making, options_.codes);
  if (!maker) {
    fail(ExitCode::Bug, to_string(maker.error()));
    return false;
  }
  maker_ = std::move(*maker);
  for (std::size_t s = servers.size(); s < servers_.size(); ++s) {
    out_.emplace_back(Disconnect{server_node(static_cast<std::uint32_t>(s))});
  }
  servers_ = std::move(servers);
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    if (!servers_[s].up) out_.emplace_back(Connect{server_node(s), servers_[s].address});
  }
  return true;
}

// Whoever is asked does it, even if it is ready: the one that was asked before may have died.
void Worker::initialise() {
  const bool sending = std::ranges::any_of(servers_, [](const Server& s) { return !!s.initial; });
  if (sending || std::ranges::all_of(servers_, &Server::initialised)) return;
  MakeInitial initial;
  for (Server& server : servers_) {
    const MutablePayload payload =
        pool_.take((1 + options_.state_vectors) * server.count * sizeof(float));
    initial.parameters.push_back(payload);
    server.initial = payload;
  }
  out_.emplace_back(std::move(initial));
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    if (servers_[s].up) make_up_for(s);
  }
}

void Worker::take(NodeId from, const protocol::Initialised&) {
  if (Server* server = server_of(from)) {
    server->initial = nullptr;
    server->initialised = true;
    progressed();
    ready_if_prepared();
  }
}

void Worker::ready_if_prepared() {
  if (incarnation_ == 0 || ready_) return;
  for (const Server& server : servers_) {
    if (!server.up || server.initial) return;
  }
  ready_ = true;
  progressed();
  send(kCoordinator, protocol::Ready{incarnation_});
}

void Worker::take(NodeId from, const protocol::Expelled& expelled) {
  if (from != kCoordinator) return;
  if (expelled.incarnation == 0) return fail(ExitCode::Failed, expelled.why);
  if (expelled.incarnation != incarnation_) return;
  out_.emplace_back(Log{Level::Warning, cat("out of the run: ", expelled.why, "; joining again")});
  abandon();
  join();
}

void Worker::on(const PeerUp& up) {
  if (up.node == kCoordinator) {
    coordinator_up_ = true;
    coordinator_heard_ = now_;
    do_without_coordinator();
    return join();
  }
  Server* server = server_of(up.node);
  if (server == nullptr) return;
  server->up = true;
  server->since = now_;
  if (incarnation_ == 0) return;
  ask_again_from(up.node.index, true);
  ready_if_prepared();
}

void Worker::on(const PeerDown& down) {
  if (down.node == kCoordinator) {
    coordinator_up_ = false;
    out_.emplace_back(Log{Level::Warning, cat("lost the coordinator: ", down.why)});
    return do_without_coordinator();
  }
  if (Server* server = server_of(down.node); server != nullptr && server->up) {
    server->up = false;
    server->initialised = false;  // another process may take its place
    server->since = now_;
    out_.emplace_back(Log{Level::Warning, cat("lost ", to_string(down.node), ": ", down.why)});
  }
}

// ---- what is still unanswered ----

void Worker::on(const TimerFired& fired) {
  if (fired.id == TimerId::StepFloor) {
    if (done_ && now_ >= floor_) finish_batch();
    return;
  }
  out_.emplace_back(SetTimer{TimerId::Tick, now_ + kTick});
  if (now_ - std::exchange(ticked_, now_) > kFrozen) {
    coordinator_heard_ = now_;
    for (Server& server : servers_) server.since = now_;
  }
  if (now_ - coordinator_heard_ > options_.give_up) {
    return fail(ExitCode::Failed,
                cat("the coordinator at ", options_.coordinator, " has said nothing for ",
                    fixed(to_seconds(now_ - coordinator_heard_), 0),
                    " s; is it running, and is there a way to it from here?"));
  }
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    const Server& server = servers_[s];
    if (incarnation_ == 0 || server.up || now_ - server.since <= options_.give_up) continue;
    return fail(ExitCode::Failed,
                cat("cannot reach ", to_string(server_node(s)), " at ", server.address, " for ",
                    fixed(to_seconds(now_ - server.since), 0),
                    " s; is it running, and is there a way to it from here?"));
  }
  leave_if_drained();
  if (stopped_ || now_ - asked_ < retry_wait_) return;
  asked_ = now_;
  retry_wait_ = std::min(2 * retry_wait_, options_.retry_max);
  ask_again();
}

void Worker::ask_again() {
  if (coordinator_up_ && (incarnation_ == 0 || !is_welcome_)) send_join();
  if (incarnation_ == 0) return;
  for (std::uint32_t s = 0; s < servers_.size(); ++s) ask_again_from(s, false);
  ask_for_samples();
}

// On a link that is up already parameters may be on their way, on a slow network for long. It keeps
// its order: what is missing when a Ping is answered was lost, and only that goes again.
void Worker::ask_again_from(std::uint32_t index, bool link_is_new) {
  const Server& server = servers_[index];
  if (!server.up) return;
  if (server.pushed) send(server_node(index), protocol::PushQuery{pushed_.push});
  if (link_is_new) return make_up_for(index);
  if (server.initial || lacks_parameters(server)) {
    send(server_node(index), protocol::Ping{servers_[index].ping = ++pings_});
  }
}

// The initial parameters again if the server lacks them; and a Pull for those that we lack.
void Worker::make_up_for(std::uint32_t index) {
  const Server& server = servers_[index];
  const NodeId node = server_node(index);
  if (server.initial) send(node, protocol::Initialise{0, options_.state_scalars}, server.initial);
  if (lacks_parameters(server)) send(node, protocol::Pull{incarnation_, awaited_step()});
}

// ---- the end ----

void Worker::take(NodeId from, const protocol::Ping& ping) {
  send(from, protocol::Pong{ping.number});
}

void Worker::take(NodeId from, const protocol::Pong& pong) {
  const Server* const server = server_of(from);
  if (server != nullptr && pong.number == server->ping) make_up_for(from.index);
}

void Worker::take(NodeId from, const protocol::Finish& finish) {
  if (from != kCoordinator) return;
  out_.emplace_back(Stop{ExitCode::Ok, finish.why});
  stopped_ = true;
}

void Worker::on(const StopRequested& stop) {
  leaving_ = stop;
  leaving_since_ = now_;
  if (!stop.drains) return leave(false);
  leave_if_drained();
}

// What it has begun is pushed, and every server holds it; or that takes too long.
void Worker::leave_if_drained() {
  if (!leaving_ || stopped_) return;
  const bool holds_push = std::ranges::any_of(servers_, [](const Server& s) { return !!s.pushed; });
  const bool works = is_wanted_ || done_ || local_.is_open || holds_push;
  if (works && coordinator_up_ && now_ - leaving_since_ <= kDrainWithin) return;
  leave(!works);
}

// A worker that stays joins the next coordinator, which needs a worker to learn what the model is.
void Worker::leave(bool has_pushed) {
  const StopRequested stop = *std::exchange(leaving_, std::nullopt);
  if (stop.stays && !has_model_) return;  // it is still joining a coordinator
  if (stop.stays && !is_welcome_) {       // the same, and it has no steps to go on with
    abandon();
    if (coordinator_up_) join();
    return;
  }
  if (coordinator_up_) send(kCoordinator, protocol::Goodbye{has_pushed});
  if (stop.stays) return abandon();
  out_.emplace_back(Stop{stop.exit_code, stop.why});
  stopped_ = true;
}

void Worker::on(const Received& received) {
  if (received.from == kCoordinator) coordinator_heard_ = now_;
  std::visit(
      [&](const auto& message) {
        if constexpr (requires { take(received.from, message, received.payload); }) {
          take(received.from, message, received.payload);
        } else if constexpr (requires { take(received.from, message); }) {
          take(received.from, message);
        }
      },
      received.message);
}

}  // namespace paceline::core
