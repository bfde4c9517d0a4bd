#include "paceline/parameter_server/worker/worker.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

constexpr Duration kWorkerTick = std::chrono::milliseconds(500);
constexpr Duration kDrainDeadline = std::chrono::seconds(60);

}  // namespace

Worker::Worker(WorkerOptions options, BufferPool& pool)
    : backoff_(options.retry, options.retry_max),
      slot_(options.step_floor, core::BatchSplit::of(options.trainer.start)),
      options_(std::move(options)),
      pool_(pool) {}

core::Outputs Worker::step(Time now, const core::Input& input, core::Outputs outputs) {
  if (session_.state() == SessionState::Stopped) return outputs;
  out_.begin(now, outputs);
  std::visit([this](const auto& what) { on(what); }, input);
  return outputs;
}

void Worker::on(const core::Received& received) {
  const NodeId from = received.from;
  const Payload& payload = received.payload;
  const bool is_coordinator = from == kCoordinator;
  const bool is_server = stay_ && stay_->shards.has(from);
  if (is_coordinator) session_.hear(out_.now());
  if (is_server && std::holds_alternative<protocol::Parameters>(received.message))
    stay_->pull_timer.add(out_.real_time(), received);
  if (const auto* head = std::get_if<protocol::ShardState>(&received.message);
      head != nullptr && from.role == Role::Server) {
    save(collector_.take(from.index, *head, payload));  // It needs no incarnation.
  }
  const auto route = [&]<typename Message>(const Message& message) {
    if constexpr (std::is_same_v<Message, protocol::Ping>) {
      out_.send(from, protocol::Pong{message.number});
    } else if constexpr (requires { from_coordinator(message); }) {
      if (is_coordinator) from_coordinator(message);
    } else if constexpr (requires { from_coordinator(message, payload); }) {
      if (is_coordinator) from_coordinator(message, payload);
    } else if constexpr (requires { from_server(from.index, message); }) {
      if (is_server) from_server(from.index, message);
    } else if constexpr (requires { from_server(from.index, message, payload); }) {
      if (is_server) from_server(from.index, message, payload);
    }
  };
  std::visit(route, received.message);
  if (options_.caches_model) cached_.note(received);
}

// ---- into the run ----

void Worker::on(const core::Started&) {
  out_.emit(core::Connect{kCoordinator, options_.coordinator});
  links_.connect_early(options_.early_servers, out_);
  out_.emit(core::SetTimer{core::TimerId::Tick, out_.now() + kWorkerTick});
}

void Worker::on(const core::PeerUp& up) {
  if (up.node == kCoordinator) {
    session_.hear(out_.now());
    change_link(SessionEvent::LinkUp);
    return join();
  }
  if (!links_.set(up.node, true, out_.now()) || !stay_) return;
  stay_->shards.ask_again(up.node.index, true, awaited_step());
  script_.link_changed(up.node.index);
  say_ready_if_prepared();
}

void Worker::on(const core::PeerDown& down) {
  if (down.node == kCoordinator) {
    out_.log(core::Level::Warning, cat("lost the coordinator: ", down.why));
    return change_link(SessionEvent::LinkDown);
  }
  if (!links_.set(down.node, false, out_.now())) return;
  collector_.abandon();
  if (stay_) stay_->shards.link_lost(down.node.index);  // Another process may take its place.
  out_.log(core::Level::Warning, cat("lost ", to_string(down.node), ": ", down.why));
}

// The next link may lead to another coordinator. Only a step that has begun may outlast that.
// It must not compute ahead, because the next coordinator would not know which weights it uses.
void Worker::change_link(SessionEvent event) {
  if (!stay_ || !session_.is_ready() || stay_->ahead.is_open() || !stay_->steps.keep_begun())
    abandon();
  session_.apply(event);
}

void Worker::abandon() {
  session_.apply(SessionEvent::Abandon);
  stay_.reset();
  slot_.disown();
}

void Worker::join() {
  session_.begin_attempt();
  script_.rejoin();
  backoff_.reset(out_.now());
  send_join();
}

void Worker::send_join() {
  const TrainerInfo& trainer = options_.trainer;
  out_.send(kCoordinator,
            protocol::Join{.process_id = options_.process_id,
                           .attempt = session_.attempt(),
                           .parameter_count = trainer.parameter_count(),
                           .dataset_size = trainer.dataset_size,
                           .tensors = trainer.tensors,
                           .inputs = {trainer.inputs.begin(), trainer.inputs.end()},
                           .reads_ahead = trainer.reads_ahead,
                           .untrained = trainer.untrained,
                           .optimizer_configs = trainer.optimizer_configs,
                           .start = trainer.start,
                           .max_steps = trainer.max_steps,
                           .caches_model = options_.caches_model,
                           .in_flight = stay_ ? stay_->steps.in_flight() : protocol::InFlight{},
                           .profile = trainer.profile,
                           .cached = cached_.marker(),
                           .has_script_state = trainer.has_script_state,
                           .partitions = trainer.partitions,
                           .reached = reached_,
                           .fingerprint = options_.own_weights.fingerprint,
                           .is_short_of_memory = options_.is_short_of_memory});
}

void Worker::from_coordinator(const protocol::Welcome& welcome) {
  if (!session_.is_linked() || welcome.attempt != session_.attempt()) return;
  if (!is_current(welcome.incarnation)) {
    if (session_.is_welcome() || welcome.incarnation == 0) return;
    abandon();
    if (const Status begun = begin_stay(welcome); !begun) {
      return fail(ExitCode::Bug, to_string(begun.error()));
    }
  }
  session_.apply(SessionEvent::Welcome);
  script_.take(welcome);
  if (audited_) out_.send(kCoordinator, *audited_);
  // The worker obeys even if it is ready, because the worker that was asked before may have died.
  if (welcome.initialise) {
    stay_->shards.initialise(options_.state_vectors, options_.state_scalars,
                             options_.own_weights.fingerprint);
  }
  say_ready_if_prepared();
}

Status Worker::begin_stay(const protocol::Welcome& welcome) {
  if (auto ok = check_shards(welcome.shards, options_.trainer.tensors); !ok) return ok;
  EncoderOptions encoding{.worker = options_.id,
                          .seed = welcome.seed,
                          .shards = welcome.shards,
                          .tensors = options_.trainer.tensors,
                          .coding = welcome.coding,
                          .pool = &pool_,
                          .partition_sizes = options_.trainer.partitions.sizes,
                          .processor = options_.processor};
  auto encoder = make_gradient_encoder(encoding, options_.codes);
  if (!encoder) return paceline::fail(encoder.error());
  options_.trainer.start = welcome.start;  // A new coordinator may learn it from this worker.
  backoff_.reset(out_.now());
  collector_.abandon();
  links_.connect(welcome.shards, out_);
  script_.use_servers(welcome.shards);
  tables_.use_servers(welcome.shards);
  AheadSteps ahead(encoding);
  stay_.emplace(
      Stay{welcome.incarnation, std::move(encoding), std::move(*encoder),
           StepRunner(welcome.incarnation),
           ShardClient(out_, links_, welcome.incarnation, welcome.shards, options_.trainer.tensors),
           PullDecoder(out_, pool_, options_.trainer.tensors, welcome.shards,
                       options_.own_weights.values, *options_.processor),
           std::move(ahead)});
  return {};
}

void Worker::from_server(std::uint32_t server, const protocol::Initialised&) {
  stay_->shards.initialised(server);
  backoff_.reset(out_.now());
  say_ready_if_prepared();
}

void Worker::say_ready_if_prepared() {
  if (session_.state() != SessionState::Preparing || !stay_->shards.is_prepared()) return;
  if (script_.awaits_first_state()) return;
  if (options_.trainer.audits && !(audited_ && audited_->refusal.empty())) return;
  session_.apply(SessionEvent::Prepared);
  backoff_.reset(out_.now());
  out_.send(kCoordinator, protocol::Ready{stay_->incarnation});
}

void Worker::from_coordinator(const protocol::Expelled& expelled) {
  if (expelled.incarnation == 0) return fail(ExitCode::Failed, "the run has refused it");
  if (!is_current(expelled.incarnation)) return;
  // The push may have been a loss spike. If it was not, the coordinator raises an alert.
  out_.log(expelled.is_quarantined ? core::Level::Info : core::Level::Warning,
           cat("out of the run: ", expelled.why, "; joining again"));
  abandon();
  join();
}

// ---- a step ----

void Worker::from_coordinator(const protocol::Lease& lease) {
  if (!is_current(lease.incarnation)) return;
  if (!stay_->steps.take(lease)) stop_computing(stay_->ahead.step());
  backoff_.reset(out_.now());
  compute_next();
}

void Worker::from_server(std::uint32_t server, const protocol::Parameters& head,
                         const Payload& payload) {
  if (!is_current(head.incarnation)) return;
  const auto [rows, dense] = split_payload(payload, head.rows.bytes);
  const Payload weights = stay_->pulls.decode(server, head, dense);
  // A repetition may have a later version than the dense values that wait for the step.
  if (stay_->shards.has_parameters(server) || !tables_.take(server, head, rows)) return;
  if (head.step != stay_->steps.next_step() || !stay_->shards.take(server, head, weights)) return;
  stay_->pulls.keep_exact(server, head.format, dense);
  stay_->pulled_at = out_.real_time();
  backoff_.reset(out_.now());
  compute_next();
  leave_if_drained();
}

// The compute thread first answers the servers, and then begins the next step.
void Worker::compute_next() {
  if (!stay_ || !slot_.is_free()) return;
  if (std::optional<core::ComputeMore> more = stay_->shards.next_question()) {
    more->encoder = stay_->encoder;
    slot_.begin_task();
    return out_.emit(std::move(*more));
  }
  if (stay_->ahead.is_open()) return compute_ahead();
  if (leaving_ || stay_->ahead.is_encoding() || !stay_->shards.has_parameters()) return;
  std::optional<core::Compute> compute = stay_->steps.begin();
  if (!compute) return;
  if (const Status ok = follow_code(); !ok) return fail(ExitCode::Bug, to_string(ok.error()));
  compute->encoder = stay_->encoder;
  compute->gradients = stay_->gradients = stay_->encoder->gradients(compute->count, compute->batch);
  compute->share = stay_->encoder->share();
  take_weights(*compute);
  const std::optional<protocol::Lookahead>& terms = stay_->steps.lookahead();
  begin_pass(terms ? stay_->ahead.open(std::move(*compute), *terms) : std::move(*compute));
}

// The open step has finished a pass, or waits for its release.
void Worker::compute_ahead() {
  AheadSteps& ahead = stay_->ahead;
  StepRunner& steps = stay_->steps;
  const bool goes_on =
      !leaving_ && !is_promoted_;  // A main script may save the weights of any pass.
  if (!ahead.is_released() && !ahead.is_encoding() && stay_->shards.has_parameters() &&
      steps.release()) {
    core::Compute weights;
    take_weights(weights);
    ahead.release(std::move(weights), steps.lookahead());
  }
  if (ahead.is_released()) {
    out_.emit(ahead.close({options_.id, stay_->incarnation, ahead.step()}, stay_->encoder,
                          goes_on && steps.can_begin_early()));
  }
  if (!goes_on || !ahead.may_compute()) return;
  if (const protocol::Range samples = steps.begin_pass(); samples.count > 0)
    begin_pass(ahead.pass(samples, steps.batch()));
}

void Worker::take_weights(core::Compute& compute) {
  stay_->shards.move_parameters_to(compute);
  compute.exact_parameters = stay_->pulls.take_exact();
  compute.tables = tables_.advance();
  if (options_.caches_model) cached_.note(compute);
}

void Worker::begin_pass(core::Compute compute) {
  reached_ = std::max(reached_, compute.begin + compute.count);
  slot_.begin_batch(compute, out_.real_time());
  out_.emit(std::move(compute));
}

// On partitioned data, the step that has just begun may be the first one of new groups.
Status Worker::follow_code() {
  const std::optional<protocol::Coding>& coding = stay_->steps.coding();
  if (!coding || *coding == stay_->encoding.coding) return {};
  stay_->encoding.coding = *coding;
  auto encoder = make_gradient_encoder(stay_->encoding, options_.codes);
  if (!encoder) return paceline::fail(encoder.error());
  stay_->encoder = std::move(*encoder);
  return {};
}

void Worker::on(const core::GradientComputed& computed) {
  if (!slot_.end_task()) {
    compute_next();
    return ask_for_samples();
  }
  if (!computed.error.empty()) return fail(ExitCode::Failed, cat("no gradient: ", computed.error));
  const Duration rest = slot_.hold(computed) - out_.real_time();
  if (rest <= Duration{}) return finish_batch();
  out_.emit(core::SetTimer{core::TimerId::StepFloor, out_.now() + rest});
}

void Worker::finish_batch() {
  std::optional<core::GradientComputed> finished = slot_.release(out_.real_time());
  if (!finished) return;
  if (stay_->ahead.is_open()) {
    stay_->ahead.add(std::move(*finished));
    backoff_.reset(out_.now());
    return compute_next();
  }
  push(std::move(*finished), {stay_->steps.last_count(), stay_->gradients});
}

void Worker::on(const core::Encoded& encoded) {
  if (!is_current(encoded.push.incarnation)) return;
  const core::GradientComputed& computed = encoded.computed;
  if (!computed.error.empty()) return fail(ExitCode::Failed, cat("no gradient: ", computed.error));
  push(computed, stay_->ahead.take_closed());
}

void Worker::push(core::GradientComputed computed, const AheadSteps::Closed& step) {
  const bool has_failed = !computed.problem.empty();
  backoff_.reset(out_.now());
  while (stay_->sent_findings < computed.findings.size())
    out_.send(kCoordinator, computed.findings[stay_->sent_findings++]);
  stay_->shards.push({.push = {options_.id, stay_->incarnation, computed.step},
                      .samples = computed.samples,
                      .hyperparameters = std::move(computed.hyperparameters),
                      .failed = step.samples - std::min(step.samples, computed.samples),
                      .norm = computed.norm,
                      .reduction = computed.reduction,
                      .earlier_weights = step.earlier_weights,
                      .begins_next = step.begins_next},
                     std::move(computed.parts));
  if (has_failed) {
    out_.log(core::Level::Warning,
             cat("step ", computed.step, " has no gradient: ", computed.problem));
  }
  if (computed.loss || has_failed) {
    protocol::Progress progress{
        .incarnation = stay_->incarnation,
        .step = computed.step,
        .loss = computed.loss.value_or(computed.failed_loss),
        .compute_nanoseconds = static_cast<std::uint64_t>(computed.took.count()),
        .problem = std::move(computed.problem),
        .gradients = step.passes,
        .pull = stay_->pull_timer.take()};
    if (step.earlier_weights)
      progress.released_nanoseconds =
          static_cast<std::uint64_t>((out_.real_time() - stay_->pulled_at).count());
    stay_->shards.report_traffic(progress);
    stay_->pulls.report_traffic(progress);
    out_.send(kCoordinator, std::move(progress));
  }
  compute_next();
  if (!leaving_) return;
  ask_servers_again();
  leave_if_drained();
}

void Worker::from_coordinator(const protocol::Dropped& dropped) {
  if (!is_current(dropped.push.incarnation)) return;
  if (stay_->shards.is_last_push(dropped.push)) stay_->shards.forget_push();
  if (!dropped.cancelled) {
    return out_.log(core::Level::Info, cat("not applied: the push of ", to_string(dropped.push)));
  }
  out_.log(core::Level::Debug, cat("cancelled: step ", dropped.push.step));
  const StepRunner::Cancelled cancelled = stay_->steps.cancel(dropped.push.step);
  if (cancelled == StepRunner::Cancelled::NextStep) stay_->shards.forget_parameters();
  if (cancelled != StepRunner::Cancelled::Nothing && stay_->ahead.is_open()) {
    stop_computing(stay_->ahead.step());
  } else if (cancelled == StepRunner::Cancelled::LastStep) {
    stop_computing(dropped.push.step);
  }
  backoff_.reset(out_.now());
  ask_for_samples();
}

void Worker::stop_computing(Step step) {
  if (slot_.is_busy()) out_.emit(core::Cancel{step});
  slot_.disown();
  stay_->ahead.discard();
}

// ---- what servers say of a push ----

void Worker::from_server(std::uint32_t server, const protocol::PushAck& ack) {
  if (!stay_->shards.lacks(server, ack.push)) return;
  stay_->shards.acknowledge(server);
  backoff_.reset(out_.now());
  leave_if_drained();
}

void Worker::from_server(std::uint32_t server, const protocol::PushMissing& missing) {
  if (stay_->shards.lacks(server, missing.push)) stay_->shards.send_push(server);
}

// Without a Welcome the run may have gone on without this incarnation.
void Worker::from_server(std::uint32_t server, const protocol::PushRefused& refused) {
  if (!stay_->shards.lacks(server, refused.push) || !session_.is_welcome()) return;
  fail(ExitCode::Bug, cat(to_string(server_node(server)), " refuses our gradient: ", refused.why));
}

void Worker::from_server(std::uint32_t server, const protocol::Extend& question) {
  const PushId& push = question.push;
  const Step next = stay_->steps.next_step();
  if (push.worker != options_.id || !is_current(push.incarnation)) return;
  if (push.step != next && push.step + 1 != next) return;
  stay_->shards.take(server, question);
  compute_next();
}

void Worker::on(const core::MoreComputed& computed) {
  const bool is_wanted = slot_.end_task();
  if (is_wanted) {
    if (!computed.error.empty())
      return fail(ExitCode::Failed, cat("no gradient: ", computed.error));
    if (computed.payload) {
      backoff_.reset(out_.now());
      stay_->shards.answer(computed);
    }
  }
  compute_next();
  if (!is_wanted) ask_for_samples();
}

// ---- what is unanswered ----

void Worker::on(const core::TimerFired& fired) {
  if (fired.id == core::TimerId::StepFloor) return finish_batch();
  tick();
}

void Worker::tick() {
  const Time now = out_.now();
  out_.emit(core::SetTimer{core::TimerId::Tick, now + kWorkerTick});
  if (!session_.is_welcome() || now - session_.heard() > core::kMaxHeartbeatGap)
    links_.forgive(now);
  step_aside_if_cut_off();
  leave_if_drained();
  if (session_.is_ready()) script_.ask_servers();
  if (session_.state() == SessionState::Stopped || !backoff_.is_due(now)) return;
  if (session_.is_linked() && !session_.is_welcome()) send_join();
  if (!stay_) return;
  ask_servers_again();
  ask_for_samples();
}

// Nobody waits for a worker that is not ready, and it gets ready only when it reaches all servers.
void Worker::step_aside_if_cut_off() {
  for (std::uint32_t s = 0; stay_ && s < links_.size(); ++s) {
    if (links_[s].is_up || out_.now() - links_[s].since <= options_.give_up) continue;
    out_.log(core::Level::Warning, cat("cannot reach ", to_string(server_node(s)), " for ",
                                       fixed(to_seconds(out_.now() - links_[s].since), 0),
                                       " s; the run goes on without this worker until it can"));
    out_.send(kCoordinator, protocol::Goodbye{});
    abandon();
    return join();
  }
}

// Null: the worker does not wait for parameters now.
std::optional<Step> Worker::awaited_step() const {
  if (!session_.is_ready() || slot_.has_work()) return std::nullopt;
  return stay_->steps.next_step();
}

// Parameters are due only with a lease. A worker without one waits for the policy, and asks only
// the coordinator. Otherwise all workers at a barrier would poll all servers.
void Worker::ask_servers_again() {
  const std::optional<Step> due = stay_->steps.has_next_lease() ? awaited_step() : std::nullopt;
  for (std::uint32_t s = 0; s < links_.size(); ++s) stay_->shards.ask_again(s, false, due);
}

void Worker::from_server(std::uint32_t server, const protocol::Pong& pong) {
  stay_->shards.take(server, pong, awaited_step());
}

// A cancelled step may be stuck, for example in a loader. The worker asks only after that step has
// ended, because the others would wait for its new samples too.
void Worker::ask_for_samples() {
  if (session_.state() != SessionState::Training || !slot_.is_free()) return;
  out_.send(kCoordinator, protocol::Ask{stay_->incarnation, stay_->steps.next_step()});
}

// ---- the script ----

void Worker::on(const core::FromScript& said) {
  if (std::holds_alternative<protocol::FetchOptimizer>(said.message)) {
    script_.fetch_optimizer();
    if (session_.is_ready()) script_.ask_servers();
  } else if (std::holds_alternative<protocol::ScriptState>(said.message)) {
    if (session_.is_welcome()) script_.give(said.payload);
    collector_.take_script_state(said.payload);
  } else if (const auto* audited = std::get_if<protocol::Audited>(&said.message)) {
    audited_ = *audited;
    if (!session_.is_welcome()) return;
    out_.send(kCoordinator, *audited);
    say_ready_if_prepared();
  } else if (stay_) {
    out_.send(kCoordinator, said.message, said.payload);
  }
}

void Worker::from_coordinator(const protocol::ScriptState& state) {
  script_.take(state);
  say_ready_if_prepared();
}

void Worker::from_coordinator(const protocol::Chunk& chunk, const Payload& payload) {
  script_.take(chunk, payload);
  say_ready_if_prepared();
}

void Worker::from_server(std::uint32_t server, const protocol::ShardState& head,
                         const Payload& payload) {
  script_.take(server, head, payload);
}

// ---- the cached model ----

void Worker::from_coordinator(const protocol::FetchWeights& wanted) {
  if (Payload piece = cached_.piece(wanted))
    out_.send(kCoordinator, protocol::Chunk{wanted.version, wanted.offset}, std::move(piece));
}

// The driver finishes the write before the process ends.
void Worker::save(std::optional<core::Checkpoint> checkpoint) {
  if (!checkpoint) return;
  cached_.add_reasons(*checkpoint);
  out_.emit(core::Save{core::Save::When::Running, std::move(*checkpoint)});
}

// The weights come first, because a server may never answer.
void Worker::on(const core::SaveNow&) {
  std::optional<core::Checkpoint> weights = cached_.checkpoint();
  if (!weights) return;
  save(weights);
  if (collector_.is_open()) return;
  collector_.begin(std::move(*weights), options_.trainer.has_script_state);
  if (collector_.is_open() && options_.trainer.has_script_state) script_.ask_script();
}

// ---- the end ----

void Worker::from_coordinator(const protocol::Finish& finish) { stop(ExitCode::Ok, finish.why); }

void Worker::on(const core::StopRequested& request) {
  if (request.saves_cache) save(cached_.checkpoint());
  leaving_ = {request, out_.now()};
  leave_if_drained();
}

// The worker leaves when every server holds what it has begun, or when that takes too long.
void Worker::leave_if_drained() {
  if (!leaving_ || (leaving_->stop.saves_cache && collector_.is_open())) return;
  if (!leaving_->stop.drains) return leave(false);
  const bool works = stay_ && (slot_.has_work() || stay_->shards.holds_push() ||
                               stay_->ahead.is_open() || stay_->ahead.is_encoding());
  if (works && session_.is_linked() && out_.now() - leaving_->since <= kDrainDeadline) return;
  leave(!works);
}

void Worker::leave(bool has_pushed) {
  const core::StopRequested request = std::exchange(leaving_, std::nullopt)->stop;
  if (session_.is_linked()) out_.send(kCoordinator, protocol::Goodbye{has_pushed});
  stop(request.exit_code, request.why);
}

void Worker::fail(ExitCode exit_code, const std::string& why) {
  if (session_.is_linked()) out_.send(kCoordinator, protocol::Failed{exit_code, why});
  stop(exit_code, why);
}

void Worker::stop(ExitCode exit_code, const std::string& why) {
  session_.apply(SessionEvent::Stop);
  leaving_.reset();
  out_.emit(core::Stop{exit_code, why});
}

}  // namespace paceline::parameter_server
