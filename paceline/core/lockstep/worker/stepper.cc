#include "paceline/core/lockstep/worker/stepper.h"

#include <algorithm>
#include <cmath>

#include "paceline/core/guard.h"

namespace paceline::core::lockstep {
namespace {

constexpr std::size_t kMaxQueuedRounds = 16;
constexpr std::uint32_t kMaxOverflows = 12;  // Each one halves the scale, which begins at 2^16.

double larger(double one, double other) { return std::isnan(one) || one > other ? one : other; }

std::uint64_t nanoseconds_of(Duration duration) {
  return static_cast<std::uint64_t>(std::max(duration, Duration{}).count());
}

}  // namespace

double OverflowFilter::operator()(double norm, bool allows_overflow) {
  if (std::isfinite(norm) && norm > 0) overflows_ = 0;
  return !std::isfinite(norm) && allows_overflow && ++overflows_ < kMaxOverflows ? 0 : norm;
}

Stepper::Stepper(const protocol::Enroll& script, bool keeps_origin, Outbox& out, BufferPool& pool)
    : out_(out),
      pool_(pool),
      units_(script.units),
      is_open_ended_(script.epoch_steps == 0),
      tensors_(script.tensors),
      layout_(script.tensors),
      ids_(script.process_id),
      vector_(layout_.size()),
      copy_(keeps_origin ? Copy::Origin : Copy::Base) {
  make_private();
}

Stepper::Round* Stepper::find(std::uint64_t round) {
  const auto found =
      std::ranges::find(rounds_, round, [](const Round& r) { return r.assign.round; });
  return found == rounds_.end() ? nullptr : &*found;
}

Stepper::Round* Stepper::current() {
  const auto found = std::ranges::find_if(rounds_, [](const Round& r) { return !r.pushed; });
  return found == rounds_.end() ? nullptr : &*found;
}

const protocol::Commit* Stepper::commit_of(const protocol::ExchangeId& exchange) const {
  const auto found = inbound_.find(exchange);
  return found != inbound_.end() && found->second.commit ? &*found->second.commit : nullptr;
}

// ---- from the coordinator ----

bool Stepper::take(const protocol::Assign& assign) {
  if (assign.round <= assigned_ || rounds_.size() >= kMaxQueuedRounds) return false;
  const bool follows_another_mode = !rounds_.empty() && rounds_.back().assign.mode != assign.mode;
  if (assign.replays > 0 ? !exchanges_gradients(assign.mode) : follows_another_mode) return false;
  const bool encodes = assign.mode == protocol::Mode::Coded && assign.replays == 0;
  if (encodes && (!code_ || code_->coding() != assign.coding)) {
    Result<ScriptCode> code = ScriptCode::make(assign.coding, tensors_);
    if (!code || !rounds_.empty()) return false;
    code_ = std::move(*code);
  }
  if (encodes && !code_->fits(assign)) return false;
  std::optional<Layout> layout = layout_.sliced(assign.slicing);
  if (!layout) return false;
  assigned_ = assign.round;
  if (assign.mode == protocol::Mode::Alone) forget_rounding_errors();
  rounds_.push_back({assign, std::move(*layout), out_.now(), assign.route.workers == 1});
  links_.keep(owners());
  return true;
}

// The new attempt brings each mean again, before its Commit.
bool Stepper::take(const protocol::Reroute& reroute) {
  Round* const round = find(reroute.round);
  if (round == nullptr) return true;
  if (reroute.route.owners.size() != round->assign.route.owners.size()) return false;
  round->assign.route = reroute.route;
  links_.keep(owners());
  if (round->encoder && commit_of(round->encoder->exchange()) == nullptr) {
    inbound_.erase(round->encoder->exchange());
    round->encoder->reroute(reroute.route, out_);
  }
  return true;
}

void Stepper::take(const protocol::Finding& finding) {
  if (finding.effect == protocol::Finding::Effect::Least) turn_.rule.least = finding.number;
  if (finding.effect == protocol::Finding::Effect::Multiple) turn_.rule.multiple = finding.number;
}

// The base moves at once, because the script may stall while further means arrive.
void Stepper::take(const protocol::Commit& commit) {
  const Round* const round = find(commit.exchange.round);
  if (round == nullptr) return;
  Inbound& inbound = inbound_[commit.exchange];
  inbound.commit = commit;
  inbound.committed = out_.now();
  committed_ = ErrorFeedback::id_of(commit.exchange, round->assign.route.attempt);
  if (!round->pushed) return;
  for (const auto& [index, mean] : inbound.means) {
    merger_.take({merger_.id(), common_id(commit.exchange.round, 1),
                  round->layout.format(index, round->assign.encoding.compression)},
                 mean);
  }
}

void Stepper::take(const protocol::Extend& question) {
  if (step_ && step_->encoder) step_->encoder->take(question, out_);
}

// A merge that is complete still counts.
void Stepper::abandon(std::uint64_t from_round) {
  std::erase_if(rounds_, [&](const Round& round) {
    return round.assign.round >= from_round && !(round.pushed && commit_of({round.assign.round}));
  });
  std::erase_if(inbound_, [&](const auto& each) {
    const std::uint64_t round = each.first.round;
    return find(round) == nullptr && !(step_ && step_->assign.round == round);
  });
}

// ---- from the owners of pieces ----

// Under a code or in a replay, the coordinator may have the mean before this worker has sent
// anything.
bool Stepper::take(NodeId owner, const protocol::Mean& mean, const Payload& payload) {
  const Round* const round = find(mean.exchange.round);
  if (round == nullptr) return true;
  const protocol::Assign& assign = round->assign;
  const bool is_awaited = round->encoder && round->encoder->awaits(mean);
  const bool is_unasked = assign.mode == protocol::Mode::Coded || assign.replays > 0;
  if (!is_awaited && !(is_unasked && owner == kCoordinator)) return true;
  if (owner != owner_of(assign.route, mean.index) ||
      !fits_mean(round->layout, mean.index, assign.encoding.compression, payload)) {
    return false;
  }
  inbound_[mean.exchange].means[mean.index] = payload;
  if (assign.forwards_means && owner != kCoordinator) out_.send(kCoordinator, mean, payload);
  if (is_awaited && merges(assign.mode)) round->encoder->measure(mean, payload);
  if (is_awaited) round->encoder->note(mean, out_);
  return true;
}

void Stepper::link_up(NodeId aggregator) {
  links_.on_up(aggregator);
  for (const Round& round : rounds_) {
    if (round.encoder) round.encoder->send(out_);
  }
}

void Stepper::link_down(NodeId aggregator) {
  links_.close(aggregator);
  if (owners().contains(aggregator)) out_.send(kCoordinator, protocol::Unreachable{aggregator});
}

void Stepper::tick() {
  for (const NodeId aggregator : links_.overdue()) link_down(aggregator);
}

std::set<NodeId> Stepper::owners() const {
  std::set<NodeId> found;
  for (const Round& round : rounds_) {
    found.insert(round.assign.route.owners.begin(), round.assign.route.owners.end());
  }
  return found;
}

// ---- between two steps ----

Action Stepper::begin_step(std::uint64_t until) {
  Round* const round = current();
  if (round == nullptr || round->is_over()) return Action::Wait;
  const protocol::Assign& assign = round->assign;
  const std::uint64_t step = assign.step + round->passed;
  if (assign.epoch > position_.epoch) return Action::Return;  // Another script has left the epoch.
  // The script has cut the round before, or has left the round's epoch.
  if (step != position_.step || assign.epoch < position_.epoch) {
    abandon(assign.round);
    return Action::Wait;
  }
  // A lone worker keeps its base, so that its change can reach those who have that base too.
  const bool has_base = round->is_lone ? merger_.id() != 0 : merger_.id() == position_.weights;
  const bool follows_merge = round != &rounds_.front() || round->passed > 0;
  if (merges(assign.mode) && !has_base && !follows_merge) {
    copy_ = Copy::Base;
    return Action::ReadModel;
  }
  if (assign.mode == protocol::Mode::Whole) skip_steps_of_others(*round);
  // The round reaches past the end of a stream. The barrier after it ends the epoch.
  if (is_open_ended_ && position_.step >= until && !assign.is_extra) {
    if (assign.mode == protocol::Mode::Whole) position_.step = until;
    cut();
    if (!round->is_over()) {
      abandon(assign.round);
      return Action::Wait;
    }
  }
  if (round->is_over()) return merge().value_or(Action::Wait);
  if (position_.step >= until && !assign.is_extra) return Action::Return;
  if (assign.mode == protocol::Mode::Alone && merger_.has_unsent()) {
    std::ranges::fill(vector_, -0.0F);
    merger_.add_unsent(vector_);
    copy_ = Copy::Return;
    return Action::CorrectModel;
  }
  turn_ = {.step = position_.step, .mode = assign.mode, .is_extra = assign.is_extra};
  turn_.is_screened = assign.limit.has_value();
  turn_.has_scaler = assign.overflow.has_scaler;
  turn_.rule = assign.rule;
  if (assign.mode == protocol::Mode::Whole && !assign.is_extra)
    turn_.share = static_cast<double>(assign.parts.size()) / static_cast<double>(assign.steps);
  turn_.compression = assign.encoding.compression;
  turn_.is_replay = assign.replays > 0;
  auto part = std::ranges::lower_bound(assign.parts, turn_.step, {}, &protocol::Part::step);
  for (; part != assign.parts.end() && part->step == turn_.step; ++part) {
    turn_.parts.push_back(part->range);
  }
  step_ = {.assign = {.round = assign.round, .limit = assign.limit},
           .began = out_.now(),
           .pass_began = out_.now()};
  if (exchanges_gradients(assign.mode)) {
    step_->assign = assign;
    merger_ = {};
    step_->layout = round->layout;
    if (assign.route.workers > 1) out_.send(kCoordinator, protocol::RollCall{assign.round});
    // A worker that waits for a core is busy, not idle.
    step_->began = std::max(ended_, round->assigned);
  }
  return Action::Train;
}

void Stepper::skip_steps_of_others(Round& round) {
  const protocol::Assign& assign = round.assign;
  const auto next =
      std::ranges::lower_bound(assign.parts, assign.step + round.passed, {}, &protocol::Part::step);
  round.passed =
      next == assign.parts.end() ? assign.steps : std::min(assign.steps, next->step - assign.step);
  if (!assign.is_extra) position_.step = assign.step + round.passed;
  position_.is_exact = false;
}

std::optional<Action> Stepper::merge() {
  if (copy_ == Copy::Merged) return Action::WriteModel;
  if (copy_ == Copy::Origin) return Action::ReadModel;
  if (!has_unmerged_steps()) return std::nullopt;
  const Round& round = rounds_.front();
  if (!round.pushed) {
    copy_ = Copy::Change;
    return round.is_over() ? std::optional(Action::ReadChange) : std::nullopt;
  }
  if (commit_of({round.assign.round}) == nullptr) return std::nullopt;
  if (position_.weights == pushed_id_ && merger_.id() == common_id(round.assign.round, 1)) {
    copy_ = Copy::Unsent;
    return Action::ReadModel;
  }
  std::ranges::fill(vector_, -0.0F);
  add_correction();
  copy_ = Copy::Correction;
  return Action::CorrectModel;
}

bool Stepper::done() {
  std::fill_n(vector_.begin(), layout_.header(), 0.0F);
  switch (std::exchange(copy_, Copy::Base)) {
    case Copy::Origin:
      merger_.adopt(vector_);
      break;
    case Copy::Base:
      if (!rounds_.empty()) merger_.adopt(vector_, position_.weights);
      break;
    case Copy::Change:
      return rounds_.empty() || !rounds_.front().is_over() || push(rounds_.front());
    case Copy::Correction:
      end_merge(ids_.next());
      break;
    case Copy::Unsent:
      if (merger_.id() != common_id(rounds_.front().assign.round, 1)) break;
      add_correction();
      merger_.to_base(vector_);
      copy_ = Copy::Merged;
      break;
    case Copy::Merged:
      end_merge(common_id(rounds_.front().assign.round, 1));
      break;
    case Copy::Return:
      position_.weights = ids_.next();
      break;
  }
  return true;
}

bool Stepper::push(Round& round) {
  const std::optional<Merger::Change> change = merger_.to_change(vector_, layout_);
  if (!change) return false;
  const protocol::Piece head{.exchange = {round.assign.round},
                             .steps = round.passed,
                             .base = merger_.id(),
                             .committed = committed_,
                             .largest_change = change->largest};
  feedback_ = {};
  round.encoder =
      std::make_shared<PlainEncoder>(round.assign, round.layout, head, nullptr, links_, pool_);
  round.encoder->norm = change->norm;
  round.encoder->ready(vector_, 0, static_cast<double>(round.computed), out_);
  round.pushed = out_.now();
  pushed_id_ = position_.weights;
  return true;
}

void Stepper::add_correction() {
  const Round& round = rounds_.front();
  for (const auto& [index, mean] : inbound_.at({round.assign.round}).means) {
    const PieceFormat format = round.layout.format(index, round.assign.encoding.compression);
    const std::span<float> piece = gradient().subspan(format.begin, format.floats);
    add_unpacked(format, round.encoder->piece(index), -1, piece);
    add_unpacked(format, mean, 1, piece);
  }
  merger_.add_unsent(vector_);
}

std::span<const float> Stepper::base() const {
  return merger_.base().subspan(merger_.id() == 0 ? 0 : layout_.header());
}

double Stepper::change_bits() const {
  const Encoding encoding = rounds_.empty() ? Encoding{} : rounds_.front().assign.encoding;
  return encoding.compression == Compression::Sparse ? encoding.bits : 32;
}

void Stepper::count_overhead(Duration overhead) {
  if (step_) {
    step_->overhead += overhead;
  } else if (!rounds_.empty() && merges(rounds_.front().assign.mode)) {
    rounds_.front().overhead += overhead;
  }
}

void Stepper::end_merge(std::uint64_t weights) {
  const Round& round = rounds_.front();
  const Inbound& inbound = inbound_.at({round.assign.round});
  note_trained(round.assign, inbound.commit->missing);
  if (!position_.trained.empty()) {  // Others may have made steps after this worker's cut.
    const auto [begin, count] = position_.trained.back();
    position_.step = std::max(position_.step, (begin + count - 1) / units_ + 1);
  }
  position_.weights = weights;
  const Duration exchange = inbound.committed - *round.pushed;
  finish_first_round();
  finished_.exchange_nanoseconds = nanoseconds_of(exchange);
}

void Stepper::note_trained(const protocol::Assign& assign, const Ranges& missing) {
  Ranges trained;
  for (const protocol::Range& range : assign.covers) add(trained, range);
  for (const protocol::Range& range : missing) remove(trained, range);
  for (const protocol::Range& range : trained) add(position_.trained, range);
}

void Stepper::finish_first_round() {
  Round& round = rounds_.front();
  finished_ = {.finished = round.assign.round, .norm = round.norm};
  finished_.overhead_nanoseconds = nanoseconds_of(round.overhead);
  for (const auto& [took, units] : round.times) finished_.round_nanoseconds += nanoseconds_of(took);
  if (!round.times.empty()) {
    std::ranges::sort(round.times);
    const auto [took, units] = round.times[(round.times.size() - 1) / 2];
    finished_.units = units;
    finished_.step_nanoseconds = nanoseconds_of(took);
  }
  inbound_.erase(inbound_.begin(), inbound_.lower_bound({round.assign.round + 1}));
  rounds_.pop_front();
}

void Stepper::cut() {
  Round* const round = current();
  if (round != nullptr && merges(round->assign.mode) && round->passed > 0) round->is_cut = true;
}

void Stepper::withdraw_step() {
  if (!step_) return;
  if (!step_->encoder && step_->exchanges == 0) return step_.reset();
  abort_step();
}

void Stepper::pin_step() {
  if (step_) step_->is_pinned = true;
}

// A pinned step may have changed the replica. So it counts, and its samples are owed.
void Stepper::abort_step() {
  if (!step_) return;
  step_->is_void = true;
  if (step_->is_pinned) return end_step({});
  ended_ = out_.now();
  abandon(std::exchange(step_, std::nullopt)->assign.round);
}

bool Stepper::has_unmerged_steps() const {
  return !rounds_.empty() && merges(rounds_.front().assign.mode) && rounds_.front().passed > 0;
}

void Stepper::restore(const protocol::Position& position, std::uint64_t number) {
  position_ = position;
  merger_.drop_unsent();
  forget_rounding_errors();
  release(number);
}

protocol::Report Stepper::report() const {
  protocol::Report report = finished_;
  report.released = rounds_.empty() ? assigned_ : rounds_.front().assign.round - 1;
  report.position = position_;
  report.base = merger_.id();
  if (refusal_ && refusal_->first <= report.released) report.refused_norm = refusal_->second;
  return report;
}

// ---- in a step ----

// The step has no outcome yet, so its round is the first one.
std::shared_ptr<Encoder> Stepper::make_encoder(bool is_coded) {
  Round& round = rounds_.front();
  if (is_coded) return code_->encoder(round.assign, step_->exchanges, pool_);
  const protocol::Piece head{
      .exchange = {round.assign.round, step_->exchanges}, .steps = 1, .committed = committed_};
  feedback_.begin(ErrorFeedback::id_of(head.exchange, round.assign.route.attempt), committed_);
  return round.encoder = std::make_shared<PlainEncoder>(round.assign, round.layout, head,
                                                        &feedback_, links_, pool_);
}

void Stepper::ready(std::size_t offset, double weight) {
  if (!step_ || !exchanges_gradients(turn_.mode) || turn_.is_replay) return;
  const bool is_only_weight = turn_.mode == protocol::Mode::Coded && offset == vector_.size();
  const bool is_coded = turn_.mode == protocol::Mode::Coded && !is_only_weight;
  if (is_coded && step_->passes >= turn_.parts.size()) step_->is_void = true;
  if (!has_outcome()) {
    if (!step_->encoder) step_->encoder = make_encoder(is_coded);
    step_->encoder->is_pinned = step_->is_pinned;
    if (!is_only_weight) measure(offset, weight);
    step_->encoder->ready(vector_, is_only_weight ? 0 : offset, weight, out_);
  } else if (is_coded) {
    step_->is_overtaken = true;
  }
  if (offset > 0) return;
  ++step_->passes;
  step_->pass_began = out_.now();
  if (!is_coded) step_->waits_since = out_.now();
}

// The numbers are still in the cache, because the script has just copied them.
void Stepper::measure(std::size_t offset, double weight) {
  const std::size_t end = vector_.size() - step_->measured;
  if (weight > 0) step_->squares += layout_.squares(vector_, offset, end);
  step_->measured = offset == 0 ? 0 : vector_.size() - std::min(offset, end);
  if (offset > 0) return;
  const double norm = std::sqrt(std::exchange(step_->squares, 0));
  step_->encoder->norm =
      larger(step_->encoder->norm, overflows_(norm, step_->assign.overflow.is_allowed));
}

// In an exact step the coordinator has judged the gradients. It now compares what has become of
// them. Only the limit protects a worker that may make the step before or without the others.
bool Stepper::may_apply(double norm) {
  Round* const round = step_ ? find(step_->assign.round) : nullptr;
  if (!step_ || step_->is_void) return false;
  if (round == nullptr) {  // The round is abandoned, but the replica may still be the best one.
    step_->is_void = !exchanges_gradients(turn_.mode) &&
                     !(norm <= Guard::limit_for(step_->assign.limit.value_or(0), largest_norm_));
    return !step_->is_void;
  }
  if (turn_.mode != protocol::Mode::Exact || round->assign.route.workers == 1) {
    norm = overflows_(norm, round->assign.overflow.is_allowed);
    const double limit = Guard::limit_for(round->assign.limit.value_or(0), largest_norm_);
    const double share = static_cast<double>(count_of(turn_.parts)) / static_cast<double>(units_);
    step_->is_void = limit > 0 && !(norm * (turn_.is_replay ? 1 : std::min(share, 1.0)) <= limit);
  }
  if (step_->is_void) refusal_ = {round->assign.round, norm};
  if (!step_->is_void) round->norm = larger(round->norm, norm);
  if (!step_->is_void && std::isfinite(norm)) largest_norm_ = std::max(largest_norm_, norm);
  return !step_->is_void;
}

bool Stepper::has_outcome() const {
  if (!step_ || step_->is_void) return true;
  if (turn_.is_replay && step_->exchanges >= step_->assign.replayed_exchanges) return true;
  const std::uint64_t round = step_->assign.round;
  return commit_of({round, step_->exchanges}) != nullptr || rounds_.empty() ||
         rounds_.front().assign.round != round;
}

Outcome Stepper::await_mean() {
  if (!step_ || step_->is_void || !exchanges_gradients(turn_.mode)) return Outcome::Void;
  const bool is_coded = turn_.mode == protocol::Mode::Coded && step_->passes > 0;
  // Nobody could decode a mean if all scripts waited before their last pass.
  if (is_coded && step_->passes < turn_.parts.size() && !has_outcome()) step_->is_void = true;
  if (!step_->waits_since) step_->waits_since = out_.now();
  const protocol::ExchangeId exchange{step_->assign.round, step_->exchanges};
  Inbound& inbound = inbound_[exchange];
  for (const auto& [index, payload] : std::exchange(inbound.means, {})) {
    unpack_mean(step_->layout, index, turn_.compression, payload, vector_);
  }
  if (!has_outcome()) return Outcome::Wait;
  const Time since = *std::exchange(step_->waits_since, std::nullopt);
  const Time arrived = inbound.commit ? std::max(since, inbound.committed) : out_.now();
  step_->waited += arrived - since;
  step_->encoder.reset();
  if (Round* const round = find(exchange.round)) round->encoder.reset();
  step_->is_void = !inbound.commit;
  if (step_->is_void) return Outcome::Void;
  weight_ = inbound.commit->weight;
  if (weight_ == 0) std::ranges::fill(vector_, 0.0F);
  step_->missing = std::move(inbound.commit->missing);
  ++step_->exchanges;
  step_->pass_began = arrived;
  if (is_coded) step_->passes = turn_.parts.size();
  inbound_.erase(exchange);
  return Outcome::Mean;
}

Time Stepper::floor(Duration of_a_batch) const {
  if (!step_) return {};
  const auto share = [&](std::uint64_t count) {
    return from_seconds(to_seconds(of_a_batch) * static_cast<double>(count) /
                        static_cast<double>(units_));
  };
  // The floor is the time of a whole step, so it includes the work after the exchange.
  const Time began = step_->began - after_exchange_;
  if (turn_.mode != protocol::Mode::Coded) return began + share(count_of(turn_.parts));
  const bool is_needed = step_->passes < turn_.parts.size() && !has_outcome();
  return is_needed ? step_->pass_began + share(turn_.parts[step_->passes].count) : Time{};
}

void Stepper::end_step(std::vector<float> sample) {
  if (!step_) return;
  const OpenStep step = *std::exchange(step_, std::nullopt);
  const std::uint64_t number = step.assign.round;
  const Ranges window{{turn_.step * units_, units_}};
  const bool is_shared = exchanges_gradients(turn_.mode);
  // Under a code the others may have a mean that this script has skipped.
  const bool is_void = step.is_void || step.encoder != nullptr ||
                       step.exchanges < step.assign.replayed_exchanges ||
                       (is_shared && commit_of({number, step.exchanges}) != nullptr);
  ended_ = out_.now();
  after_exchange_ = step.exchanges > 0 ? out_.now() - step.pass_began : Duration{};
  if (!turn_.is_extra) position_.step = turn_.step + 1;
  make_private();
  if (!is_shared && !is_void) {
    for (const protocol::Range& part : turn_.parts) add(position_.trained, part);
  } else if (!is_void) {
    note_trained(step.assign, step.missing);
    position_.weights = position_.optimizer =
        common_id(turn_.is_replay ? step.assign.replays : number, step.exchanges);
  }
  position_.is_exact &= !is_void && !compression::is_lossy(turn_.compression) &&
                        (is_shared ? step.missing.empty() && step.assign.covers == window
                                   : turn_.mode == protocol::Mode::Alone && turn_.parts == window);

  Round* const round = find(number);
  if (round == nullptr || is_void) return abandon(number);
  ++round->passed;
  round->overhead += step.overhead;
  round->computed += count_of(turn_.parts);
  round->times.emplace_back(out_.now() - step.began - step.waited - step.overhead,
                            step.is_overtaken ? 0 : count_of(turn_.parts));
  if (merges(turn_.mode) || !round->is_over()) return;
  finish_first_round();
  finished_.exchange_nanoseconds = nanoseconds_of(step.waited);
  finished_.sample = std::move(sample);
}

}  // namespace paceline::core::lockstep
