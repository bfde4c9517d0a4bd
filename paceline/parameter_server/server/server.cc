#include "paceline/parameter_server/server/server.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/parameter_server/quantization/quantized_push.h"
#include "paceline/processing/residence.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kServerTick = std::chrono::milliseconds(500);
constexpr Duration kMaxReportWait = std::chrono::seconds(8);

protocol::Arrival arrival_of(const Payload& payload, Duration time) {
  if (time == Duration::zero()) return {};
  return {size_of(payload), static_cast<std::uint64_t>(time.count())};
}

std::optional<double> mean_loss(const protocol::Update& update,
                                std::span<const HeldPush* const> pushes) {
  if (update.weight == 0 || update.weights.size() != pushes.size()) return std::nullopt;
  double mean = 0;
  for (std::size_t i = 0; i < pushes.size(); ++i) {
    if (update.weights[i] == 0) continue;
    const std::optional<double>& loss = pushes[i]->reduction.loss;
    if (!loss) return std::nullopt;
    mean += *loss * (static_cast<double>(update.weights[i]) / static_cast<double>(update.weight));
  }
  return std::isfinite(mean) ? std::optional(mean) : std::nullopt;
}

}  // namespace

Server::Server(ServerOptions options, BufferPool& pool)
    : options_(std::move(options)), pool_(pool), shard_(pool, *options_.processor) {}

core::Outputs Server::step(Time now, const core::Input& input, core::Outputs outputs) {
  out_.begin(now, outputs);
  update_timer_.stop(now, input);
  if (!stopped_) std::visit([this](const auto& what) { on(what); }, input);
  return outputs;
}

void Server::fail(ExitCode exit_code, const std::string& why) {
  if (coordinator_.is_up) out_.send(kCoordinator, protocol::Failed{exit_code, why});
  on(core::StopRequested{exit_code, why});
}

void Server::on(const core::Started&) {
  out_.emit(core::Connect{kCoordinator, options_.coordinator});
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kServerTick});
}

void Server::on(const core::PeerUp& up) {
  if (bool* const is_served = served_flag(up.node)) *is_served = false;
  if (up.node != kCoordinator) return;
  coordinator_ = {.is_up = true, .heard = out_.now(), .steady_since = out_.now()};
  introduce();
}

bool Server::ignores(const core::Received& received) const {
  if (received.from != kCoordinator) return false;
  const auto* lead = std::get_if<protocol::Lead>(&received.message);
  if (lead == nullptr) return coordinator_.term != term_;
  return lead->term < term_ || lead->generation != options_.generation;
}

void Server::take(NodeId from, const protocol::Lead& lead) {
  if (from != kCoordinator) return;
  term_ = coordinator_.term = lead.term;
  introduce();
}

// Workers cannot answer while the run stands still, so that time does not count.
ServerView Server::view() const {
  const bool is_steady = out_.now() - coordinator_.heard <= core::kMaxHeartbeatGap;
  return {out_.now(),     version_,         workers_,
          options_.retry, options_.give_up, is_steady ? coordinator_.steady_since : out_.now()};
}

void Server::on(const core::PeerDown& down) {
  pulls_.forget(down.node);
  if (down.node != kCoordinator) return;
  coordinator_.is_up = false;
  out_.log(core::Level::Warning, cat("lost the coordinator: ", down.why));
}

void Server::take(NodeId from, const protocol::Configure& configure) {
  if (from != kCoordinator) return;
  // Before the first update, a new coordinator may bring another script's optimizer.
  const bool is_known =
      shard_.is_configured() &&
      (configure.optimizer_configs == configure_.optimizer_configs || version_ > 0);
  if (is_known && initialised_) out_.send(kCoordinator, protocol::Initialised{});
  if (!initialised_) configure_.initialiser = configure.initialiser;
  if (is_known) return;
  std::uint64_t floats = 0;
  for (const ShardPart& part : configure.parts) floats += part.count;
  if (!configure.parts.empty() && floats != configure.count) {
    return fail(ExitCode::Bug,
                cat("the parts of a shard of ", configure.count, " floats have ", floats));
  }
  auto merger = make_push_merger(configure, options_.codes);
  if (!merger) return fail(ExitCode::Usage, to_string(merger.error()));
  if (const Status configured = shard_.configure(configure); !configured) {
    return fail(ExitCode::Usage, to_string(configured.error()));
  }
  merger_ = std::move(*merger);
  configure_ = configure;
  row_log_ = RowLog(table_parts(configure.parts), options_.process_id, pool_);
  if (initialised_) out_.send(kCoordinator, protocol::Initialised{});
}

void Server::take(NodeId from, const protocol::Initialise& initialise, const Payload& payload) {
  const bool is_checkpoint = from == kCoordinator;
  if (!is_checkpoint && from.role != Role::Worker) return;
  if (!shard_.is_configured()) return;  // The sender will repeat it.
  if (initialised_ && is_checkpoint && decided_ == 0 && initialise.version != version_) {
    return fail(ExitCode::Failed, "it has other initial parameters than the run's checkpoint");
  }
  if (!initialised_ && !is_checkpoint && configure_.initialiser != WorkerId{from.index}) return;
  if (!initialised_) {
    const std::size_t size = shard_.parameters().size();
    const auto values = floats(payload);
    const auto state = values.subspan(std::min(size, values.size()));
    const bool fits = state.empty() || shard_.set_state(state, initialise.scalars);
    if (!fits && !is_checkpoint) {  // The parameters are still good.
      out_.log(core::Level::Warning, cat(to_string(from), " sent another optimizer's state"));
    }
    if (values.size() < size || (!fits && is_checkpoint)) {
      out_.log(core::Level::Warning, cat(to_string(from), " sent initial parameters of ",
                                         size_of(payload), " bytes for ", size, " floats"));
      return;
    }
    shard_.set_parameters(values);
    fingerprint_ = initialise.fingerprint;
    if (is_checkpoint) {
      version_ = initialise.version;
      first_progress_ = initialise.progress;
    }
    initialised_ = true;
  }
  if (!is_checkpoint) out_.send(from, protocol::Initialised{});
  out_.send(kCoordinator, protocol::Initialised{});
}

// ---- pushes ----

HeldPush* Server::find(const PushId& push) {
  WorkerPushes* const worker = workers_.find(push.worker);
  return worker == nullptr ? nullptr : worker->find(push);
}

// The server remembers that the push is decided. A copy may still be on its way, and no further
// decision would free it.
void Server::forget(const PushId& push) {
  WorkerPushes& worker = workers_[push.worker];
  held_count_ -= std::erase_if(worker.held, [&](const HeldPush& h) { return h.push == push; });
  worker.last_decided = std::max(worker.last_decided.value_or(push), push);
  worker.is_over = worker.is_over || (worker.released && push > push_of(*worker.released));
}

std::vector<HeldPush*> Server::held_in_order() {
  std::vector<HeldPush*> all;
  all.reserve(held_count_);
  workers_.for_each([&](WorkerPushes& worker) {
    for (HeldPush& held : worker.held) all.push_back(&held);
  });
  std::ranges::sort(all, {}, [](const HeldPush* held) { return held->push; });
  return all;
}

void Server::take(NodeId from, const protocol::Push& message, const Payload& encoded,
                  Duration arrival) {
  const PushId& push = message.push;
  WorkerPushes* const worker = workers_.find(push.worker);
  if (from != worker_node(push.worker) || worker == nullptr || !worker->released) return;
  if (push <= worker->last_come) {
    ++repeated_;
    return;
  }
  // The server ignores a push of another incarnation, or of a step that it never released.
  if (push != push_of(*worker->released)) return;
  const std::optional<PushId> earlier = std::exchange(worker->last_come, push);
  if (worker->is_decided(push)) return;  // It was cancelled while it was in flight.
  // The answer may be lost, so the server checks a repetition again.
  const auto refuse = [&](const Error& error) {
    worker->last_come = earlier;
    out_.send(from, protocol::PushRefused{push, to_string(error)});
  };
  const SplitPayload sections = split_payload(encoded, message.row_bytes);
  auto rows = message.samples > 0 ? decode_rows(row_log_.parts(), sections.rows) : RowSection{};
  if (!rows) return refuse(rows.error());
  auto pieces = pieces_of_push(message.compression, sections.dense, configure_.parts);
  if (!pieces) return refuse(pieces.error());
  const Payload dense = for_kernels({sections.dense, *pieces});
  const DenseValues values{dense, *pieces};
  if (report_if_corrupt(
          push, pieces->empty() ? values : DenseValues{sections.dense, *pieces}, *rows,
          message.norm,
          message.hyperparameters.empty() ? BufferContent::Differences : BufferContent::Values)) {
    worker->last_come = earlier;  // The server checks a repetition again.
    return;
  }
  Status fits = shard_.check(message.hyperparameters);
  if (fits) fits = merger_->check(message, values, version_);
  if (!fits) return refuse(fits.error());
  const Version used = std::min(worker->version, message.earlier_weights.value_or(worker->version));
  worker->held.push_back({push, message.samples, dense, message.hyperparameters, message.failed,
                          message.norm, used, message.reduction, arrival_of(encoded, arrival),
                          std::move(*rows), message.begins_next, std::move(*pieces)});
  ++held_count_;
  unreported_.push_back(push);
  follow();
}

// Up to three kernels read a push, so it goes to a GPU only once.
Payload Server::for_kernels(const DenseValues& values) {
  const bool fits = values.plain_size() == shard_.dense().size_bytes();
  return fits && uses_only_kernels() ? processing::upload(*options_.processor, values.payload)
                                     : values.payload;
}

// Returns true if the values are corrupt.
bool Server::report_if_corrupt(const PushId& push, const DenseValues& values,
                               const RowSection& rows, double stated_norm, BufferContent buffers) {
  std::span<const ShardPart> parts = configure_.parts;
  if (configure_.coding.needs_decoding()) parts = {};  // A code word has another layout.
  Status intact = check_values(*options_.processor, values, parts, stated_norm, buffers);
  for (const Rows& table : rows.tables) {
    if (intact)
      intact = check_values(*options_.processor, optim::Mean(table.values), {}, stated_norm);
  }
  if (!intact) out_.send(kCoordinator, protocol::PushCorrupt{push, intact.error().what});
  return !intact;
}

// Lets the merger act, and reports the new pushes unless the merger holds them back.
void Server::follow() {
  if (const Status going = merger_->follow(view(), out_); !going) {
    return fail(ExitCode::Failed, to_string(going.error()));
  }
  if (unreported_.empty() || merger_->holds_back()) return;
  for (const PushId& push : unreported_) {
    if (HeldPush* const held = find(push)) report(*held);
  }
  unreported_.clear();
}

void Server::report(HeldPush& held) {
  held.reported = out_.now();
  held.wait =
      held.wait == Duration::zero() ? options_.retry : std::min(2 * held.wait, kMaxReportWait);
  report_due_ = std::min(report_due_, out_.now() + held.wait);
  told_ = decided_;
  out_.send(kCoordinator, protocol::Held{held.push, held.samples, decided_, repeated_, held.failed,
                                         held.norm, held.reduction, held.arrival, held.begins_next,
                                         update_timer_.usual_nanoseconds()});
}

void Server::report_again() {
  if (out_.now() < report_due_) return;
  report_due_ = Time::max();
  for (HeldPush* held : held_in_order()) {
    if (held->wait == Duration::zero()) continue;
    if (out_.now() - held->reported >= held->wait) report(*held);
    report_due_ = std::min(report_due_, held->reported + held->wait);
  }
}

void Server::take(NodeId from, const protocol::PushQuery& query) {
  if (from != worker_node(query.push.worker)) return;
  const WorkerPushes* const worker = workers_.find(query.push.worker);
  const bool is_here =
      worker != nullptr && (worker->find(query.push) != nullptr || worker->is_decided(query.push));
  if (is_here) {
    out_.send(from, protocol::PushAck{query.push});
  } else {
    out_.send(from, protocol::PushMissing{query.push});
  }
}

void Server::take(NodeId from, const protocol::Extension& extension, const Payload& payload) {
  if (from != worker_node(extension.push.worker) || !initialised_) return;
  if (report_if_corrupt(extension.push, {payload}, {}, extension.norm)) return;
  if (const Status taken = merger_->take(view(), extension, payload); !taken) {
    out_.log(core::Level::Warning, cat(to_string(from), ": ", to_string(taken.error())));
  }
  follow();
}

// ---- decisions ----

void Server::take(NodeId from, const protocol::Decide& decide) {
  if (from != kCoordinator || !initialised_ || decide.number > decided_ + 1) return;
  coordinator_.is_led = true;
  if (decide.number <= decided_) return tell_decided();  // The answer was lost.
  if (std::ranges::any_of(decide.updates, &protocol::Update::lacks_norm)) return measure(decide);
  update_timer_.start(decide, out_);
  if (carry_out(decide)) follow();
}

// Sends the coordinator this shard's part of the norms that the decision lacks.
void Server::measure(const protocol::Decide& decide) {
  if (measured_.updates != decide.updates) {
    measured_ = {decide.updates, std::vector<double>(decide.updates.size())};
    for (std::size_t i = 0; i < decide.updates.size(); ++i) {
      const protocol::Update& update = decide.updates[i];
      if (!update.lacks_norm()) continue;
      const auto square = pushes_of(update).and_then(
          [&](const auto& pushes) { return shard_.squared_norm(update, pushes, *merger_); });
      if (!square) return fail(ExitCode::Bug, to_string(square.error()));
      measured_.squares[i] = *square;
    }
  }
  out_.send(kCoordinator, protocol::ShardNorms{decide.number, measured_.squares});
}

// Each Held message also acknowledges the decisions so far. So the server sends Decided only on a
// tick, or when the coordinator repeats a decision.
void Server::tell_decided() {
  told_ = decided_;
  out_.send(kCoordinator, protocol::Decided{decided_, repeated_});
}

// Returns false if the server has failed.
bool Server::carry_out(const protocol::Decide& decide) {
  const bool needs_snapshot = std::ranges::any_of(
      decide.recipients, [&](const auto& each) { return pulls_.needs_snapshot(each); });
  for (std::size_t i = 0; i < decide.updates.size(); ++i) {
    const bool is_sent = i + 1 == decide.updates.size() && needs_snapshot;
    if (!apply(decide.updates[i], is_sent)) return false;
  }
  for (const PushId& push : decide.drop) forget(push);
  if (decide.recode && !recode(*decide.recode)) return false;
  for (const protocol::Recipient& recipient : decide.recipients) {
    if (recipient.node.role == Role::Worker) {
      WorkerPushes& worker = workers_[{recipient.node.index}];
      worker.released = recipient;
      worker.version = version_;
      worker.is_over = false;
    } else {
      readers_[recipient.node].recipient = recipient;
    }
    serve(recipient);
  }
  decided_ = decide.number;
  // If the coordinator dies now, another server may lack this decision, and must get it from here.
  last_.push_back(decide);
  while (last_.size() > 1 && last_.front().number <= decide.done) last_.pop_front();
  return true;
}

// Pushes under the old code are of no use. Returns false if the server has failed.
bool Server::recode(const protocol::Coding& coding) {
  std::vector<PushId> pushes;
  for (const HeldPush* held : held_in_order()) pushes.push_back(held->push);
  for (const PushId& push : pushes) forget(push);
  workers_.for_each([](WorkerPushes& worker) { worker.released.reset(); });
  configure_.coding = coding;
  auto merger = make_push_merger(configure_, options_.codes);
  if (merger) merger_ = std::move(*merger);
  if (!merger) fail(ExitCode::Usage, to_string(merger.error()));
  return merger.has_value();
}

// The coordinator may be a new one, which knows only what the servers tell it. So the server
// repeats its position, its last decisions and its reports.
void Server::introduce() {
  introduce_state();
  for (HeldPush* held : held_in_order()) {
    if (held->wait > Duration::zero()) report(*held);
  }
}

void Server::introduce_state() {
  out_.send(kCoordinator, registration());
  for (const protocol::Decide& decide : last_) out_.send(kCoordinator, decide);
}

const protocol::RunProgress& Server::progress() const {
  return last_.empty() ? first_progress_ : last_.back().progress;
}

protocol::Register Server::registration() const {
  protocol::Register server{.process_id = options_.process_id,
                            .address = options_.address,
                            .decided = decided_,
                            .version = version_,
                            .progress = progress(),
                            .generation = options_.generation,
                            .term = coordinator_.term,
                            .coding = configure_.coding,
                            .has_parameters = initialised_};
  workers_.for_each([&](const WorkerPushes& worker) {
    if (!worker.released) return;
    server.grants.push_back({*worker.released, worker.version,
                             worker.is_decided(push_of(*worker.released)), worker.is_over});
  });
  for (const auto& [node, reader] : readers_) server.grants.push_back({reader.recipient});
  return server;
}

Result<std::vector<const HeldPush*>> Server::pushes_of(const protocol::Update& update) {
  std::vector<const HeldPush*> pushes;
  for (const PushId& push : update.pushes) {
    pushes.push_back(find(push));
    if (pushes.back() != nullptr) continue;
    return paceline::fail(Code::NotFound,
                          cat("told to apply a push that is not here: ", to_string(push)));
  }
  return pushes;
}

// Returns false if the server has failed.
bool Server::apply(const protocol::Update& update, bool is_sent) {
  ++version_;
  auto moved_rows = pushes_of(update).and_then([&](const auto& pushes) {
    loss_ = mean_loss(update, pushes);
    return shard_.apply(update, version_, pushes, *merger_, is_sent);
  });
  if (!moved_rows) {
    fail(ExitCode::Bug, to_string(moved_rows.error()));
    return false;
  }
  row_log_.add(version_, std::move(*moved_rows));
  if (update.restores) pulls_.forget_all();  // A quantized difference would be too coarse.
  for (const PushId& push : update.pushes) forget(push);
  return true;
}

void Server::serve(const protocol::Recipient& recipient) {
  if (recipient.node == kCoordinator) return give_state(kCoordinator, recipient.step);
  *served_flag(recipient.node) = true;
  protocol::Parameters head{recipient.incarnation, recipient.step, version_, merger_->ranks()};
  head.loss = loss_;
  if (recipient.node.role != Role::Worker)
    return out_.send(recipient.node, std::move(head), shard_.whole());
  Payload dense = pulls_.encode(recipient, head);
  const bool is_initial =
      version_ == 0 && size_of(dense) == shard_.parameters().size_bytes() && head.format.base == 0;
  head.format.is_own = is_initial && !fingerprint_.empty() && recipient.fingerprint == fingerprint_;
  if (head.format.is_own) dense = nullptr;
  Payload payload = row_log_.encode(recipient.node, head, shard_.parameters(), dense);
  out_.send(recipient.node, std::move(head), std::move(payload));
}

// Returns null for a node that never got parameters.
bool* Server::served_flag(NodeId node) {
  if (node.role == Role::Worker) {
    WorkerPushes* const worker = workers_.find({node.index});
    return worker == nullptr ? nullptr : &worker->is_served;
  }
  const auto reader = readers_.find(node);
  return reader == readers_.end() ? nullptr : &reader->second.is_served;
}

void Server::take(NodeId from, const protocol::FetchOptimizer& request) {
  if (from.role != Role::Worker) return;
  if (initialised_) return give_state(from, request.number);
  out_.send(from, protocol::ShardState{request.number});
}

void Server::give_state(NodeId to, std::uint64_t number) {
  out_.send(to,
            protocol::ShardState{number, version_, shard_.scalars(), configure_.optimizer_configs,
                                 progress()},
            shard_.parameters_and_state());
}

// The sender lacked parameters when it got the last Pong. Parameters that the server sent after
// that Pong are still on their way.
void Server::take(NodeId from, const protocol::Pull& pull) {
  const bool* const is_served = served_flag(from);
  const bool lacks_view = pulls_.forget_undecodable(from, pull.undecodable_view);
  if (is_served == nullptr || (*is_served && !lacks_view && !pull.tables)) return;
  const std::optional<protocol::Recipient> recipient =
      from.role == Role::Worker ? workers_[{from.index}].released : readers_.at(from).recipient;
  if (!recipient || recipient->incarnation != pull.incarnation || recipient->step != pull.step)
    return;
  pulls_.forget(from);
  if (pull.tables) row_log_.rewind(from, *pull.tables);
  serve(*recipient);
}

// ---- liveness and the end ----

void Server::on(const core::TimerFired& fired) {
  if (fired.id == core::TimerId::Wake && initialised_) follow();
  if (fired.id != core::TimerId::Tick) return;
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kServerTick});
  if (initialised_) follow();
  if (!coordinator_.is_up || stopped_) return;
  if (!coordinator_.is_led) introduce_state();
  report_again();
  if (told_ < decided_) tell_decided();
}

void Server::take(NodeId from, const protocol::Ping& ping) {
  if (bool* const is_served = served_flag(from)) *is_served = false;
  out_.send(from, protocol::Pong{ping.number});
}

void Server::take(NodeId from, const protocol::Finish& finish) {
  if (from == kCoordinator) on(core::StopRequested{ExitCode::Ok, finish.why});
}

void Server::on(const core::StopRequested& stop) {
  out_.emit(core::Stop{stop.exit_code, stop.why});
  stopped_ = true;
}

void Server::on(const core::Received& received) {
  if (ignores(received)) return;
  if (received.from == kCoordinator &&
      out_.now() - std::exchange(coordinator_.heard, out_.now()) > core::kMaxHeartbeatGap) {
    coordinator_.steady_since = out_.now();
  }
  std::visit(
      [&](const auto& message) {
        if constexpr (std::same_as<decltype(message), const protocol::Push&>) {
          take(received.from, message, received.payload, received.arrival);
        } else if constexpr (requires { take(received.from, message, received.payload); }) {
          take(received.from, message, received.payload);
        } else if constexpr (requires { take(received.from, message); }) {
          take(received.from, message);
        }
      },
      received.message);
}

}  // namespace paceline::parameter_server
