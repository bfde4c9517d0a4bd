#include "paceline/protocol/codec.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <string_view>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/protocol/paceline.pb.h"

namespace paceline::protocol {
namespace {

// Remembers the first thing that was wrong with a message.
class Checks {
 public:
  void require(bool holds, std::string_view what) {
    if (!holds && wrong_.empty()) wrong_ = what;
  }
  std::string_view wrong() const { return wrong_; }

 private:
  std::string_view wrong_;
};

std::string text_to_pb(const std::string& text) { return text.substr(0, kMaxText); }
std::string text_from_pb(const std::string& text, Checks& checks) {
  checks.require(text.size() <= kMaxText, "a text that is too long");
  return text;
}

template <typename List>
bool bounded(const List& list, Checks& checks) {
  checks.require(list.size() <= kMaxList, "a list that is too long");
  return list.size() <= kMaxList;
}

void check_range(std::uint64_t begin, std::uint64_t count, Checks& checks) {
  checks.require(begin <= kMaxFloats && count <= kMaxFloats - begin, "a shard out of all bounds");
}

// ---- parts ----

void fill(pb::PushId* pb, const PushId& push) {
  pb->set_worker(push.worker.value);
  pb->set_incarnation(push.incarnation);
  pb->set_step(push.step);
}
PushId from_pb(const pb::PushId& pb, Checks& checks) {
  checks.require(pb.worker() < kMaxIndex, "a worker out of all bounds");
  return {WorkerId{pb.worker()}, pb.incarnation(), pb.step()};
}

// The messages that are a push's identity and nothing else.
template <typename Pb, typename M>
Pb push_to_pb(const M& m) {
  Pb pb;
  fill(pb.mutable_push(), m.push);
  return pb;
}
template <typename Pb>
PushId push_from_pb(const Pb& pb, Checks& checks) {
  checks.require(pb.has_push(), "no push");
  return from_pb(pb.push(), checks);
}

NodeId from_pb(const pb::NodeId& pb, Checks& checks) {
  constexpr auto kLast = static_cast<std::uint32_t>(Role::Replica);
  checks.require(pb.role() <= kLast, "an unknown role");
  checks.require(pb.index() < kMaxIndex, "a node out of all bounds");
  return {static_cast<Role>(std::min(pb.role(), kLast)), pb.index()};
}

void fill(pb::Shard* pb, const Shard& shard) {
  pb->set_server(shard.server);
  pb->set_address(text_to_pb(shard.address));
  pb->set_begin(shard.begin);
  pb->set_count(shard.count);
}
Shard from_pb(const pb::Shard& pb, Checks& checks) {
  checks.require(pb.server() < kMaxIndex, "a server out of all bounds");
  check_range(pb.begin(), pb.count(), checks);
  return {pb.server(), text_from_pb(pb.address(), checks), pb.begin(), pb.count()};
}

void fill(pb::Coding* pb, const Coding& coding) {
  pb->set_spec(text_to_pb(coding.spec));
  pb->set_workers(coding.workers);
  pb->set_seed(coding.seed);
}
Coding from_pb(const pb::Coding& pb, Checks& checks) {
  checks.require(pb.workers() < kMaxIndex, "a code of too many workers");
  return {text_from_pb(pb.spec(), checks), pb.workers(), pb.seed()};
}

Compression compression_from_pb(std::uint32_t compression, Checks& checks) {
  constexpr auto kLast = static_cast<std::uint32_t>(Compression::LowRank);
  checks.require(compression <= kLast, "numbers of an unknown kind");
  return static_cast<Compression>(std::min(compression, kLast));
}

template <typename List>
std::vector<float> floats_from_pb(const List& list, Checks& checks) {
  if (!bounded(list, checks)) return {};
  checks.require(std::ranges::all_of(list, [](float each) { return std::isfinite(each); }),
                 "a number that is none");
  return {list.begin(), list.end()};
}

void fill(pb::OptimizerConfig* pb, const OptimizerConfig& rule) {
  pb->set_name(text_to_pb(rule.name));
  pb->set_momentum(rule.momentum);
  pb->set_nesterov(rule.nesterov);
  pb->set_weight_decay(rule.weight_decay);
  pb->set_beta1(rule.beta1);
  pb->set_beta2(rule.beta2);
  pb->set_eps(rule.eps);
}
OptimizerConfig from_pb(const pb::OptimizerConfig& pb, Checks& checks) {
  for (const double value : {pb.momentum(), pb.weight_decay(), pb.beta1(), pb.beta2(), pb.eps()}) {
    checks.require(std::isfinite(value), "an optimizer's option that is no number");
  }
  return {text_from_pb(pb.name(), checks),
          pb.momentum(),
          pb.nesterov(),
          pb.weight_decay(),
          pb.beta1(),
          pb.beta2(),
          pb.eps()};
}

void fill(pb::Range* pb, const Range& range) {
  pb->set_begin(range.begin);
  pb->set_count(range.count);
}
Range from_pb(const pb::Range& pb, Checks& checks) {
  checks.require(pb.begin() <= kMaxSamples && pb.count() <= kMaxSamples - pb.begin(),
                 "samples out of all bounds");
  return {pb.begin(), pb.count()};
}

void fill(pb::TensorShape* pb, const TensorShape& tensor) {
  pb->set_rows(tensor.rows);
  pb->set_columns(tensor.columns);
}
TensorShape from_pb(const pb::TensorShape& pb, Checks& checks) {
  constexpr std::uint64_t kMaxSide = std::uint64_t{1} << 31U;  // of a matrix; a vector has one
  checks.require(pb.rows() >= 1 && pb.rows() <= kMaxFloats && pb.columns() >= 1 &&
                     (pb.columns() == 1 || (pb.rows() <= kMaxSide && pb.columns() <= kMaxSide)),
                 "a tensor out of all bounds");
  return {pb.rows(), pb.columns()};
}

constexpr auto kLastKind = static_cast<std::uint32_t>(TensorKind::Frozen);
TensorKind kind_from_pb(std::uint32_t kind, Checks& checks) {
  checks.require(kind <= kLastKind, "a tensor of an unknown kind");
  return static_cast<TensorKind>(std::min(kind, kLastKind));
}

void fill(pb::Tensor* pb, const Tensor& tensor) {
  pb->set_name(text_to_pb(tensor.name));
  pb->mutable_shape()->Assign(tensor.shape.begin(), tensor.shape.end());
  pb->set_kind(static_cast<std::uint32_t>(tensor.kind));
  pb->set_saved_as(text_to_pb(tensor.saved_as));
  for (const std::string& alias : tensor.aliases) pb->add_aliases(text_to_pb(alias));
  pb->set_group(tensor.group);
}
Tensor from_pb(const pb::Tensor& pb, Checks& checks) {
  Tensor tensor{.name = text_from_pb(pb.name(), checks),
                .kind = kind_from_pb(pb.kind(), checks),
                .saved_as = text_from_pb(pb.saved_as(), checks),
                .group = pb.group()};
  if (!bounded(pb.shape(), checks) || !bounded(pb.aliases(), checks)) return tensor;
  std::uint64_t size = 1;
  for (const std::uint64_t side : pb.shape()) {
    checks.require(side >= 1 && side <= kMaxFloats / size, "a tensor out of all bounds");
    size *= std::clamp<std::uint64_t>(side, 1, kMaxFloats / size);
    tensor.shape.push_back(side);
  }
  for (const std::string& alias : pb.aliases()) {
    tensor.aliases.push_back(text_from_pb(alias, checks));
  }
  return tensor;
}

void fill(pb::ShardPart* pb, const ShardPart& part) {
  pb->set_count(part.count);
  pb->set_kind(static_cast<std::uint32_t>(part.kind));
  pb->set_group(part.group);
}
ShardPart from_pb(const pb::ShardPart& pb, Checks& checks) {
  checks.require(pb.count() <= kMaxFloats, "a part out of all bounds");
  return {pb.count(), kind_from_pb(pb.kind(), checks), pb.group()};
}

void fill(pb::Ranks* pb, const Ranks& ranks) {
  pb->set_columns(ranks.columns);
  pb->set_rows(ranks.rows);
}
Ranks from_pb(const pb::Ranks& pb, Checks&) { return {pb.columns(), pb.rows()}; }

void fill(pb::Momentum* pb, const Momentum& momentum) {
  pb->set_carried(momentum.carried);
  pb->set_displaced(momentum.displaced);
  pb->set_kept(momentum.kept);
  pb->set_entered(momentum.entered);
}
Momentum from_pb(const pb::Momentum& pb, Checks& checks) {
  const Momentum momentum{pb.carried(), pb.displaced(), pb.kept(), pb.entered()};
  checks.require(std::isfinite(momentum.carried) && std::isfinite(momentum.displaced) &&
                     std::isfinite(momentum.kept) && std::isfinite(momentum.entered),
                 "a momentum that is no number");
  return momentum;
}

// A list of structs, into a repeated field and back.
void fill(pb::Update* pb, const Update& update);
Update from_pb(const pb::Update& pb, Checks& checks);
void fill(pb::Recipient* pb, const Recipient& recipient);
Recipient from_pb(const pb::Recipient& pb, Checks& checks);
void fill(pb::Grant* pb, const Grant& given);
Grant from_pb(const pb::Grant& pb, Checks& checks);
Decide from_pb(const pb::Decide& pb, Checks& checks);
pb::Lease to_pb(const Lease& m);
Lease from_pb(const pb::Lease& pb, Checks& checks);
template <typename T, typename List>
void fill_all(List* list, const std::vector<T>& items) {
  for (const T& item : items) fill(list->Add(), item);
}
template <typename T, typename List>
std::vector<T> all_from_pb(const List& list, Checks& checks) {
  std::vector<T> items;
  if (!bounded(list, checks)) return items;
  items.reserve(static_cast<std::size_t>(list.size()));
  for (const auto& item : list) items.push_back(from_pb(item, checks));
  return items;
}

void fill(pb::Update* pb, const Update& update) {
  fill_all(pb->mutable_pushes(), update.pushes);
  pb->set_weight(update.weight);
  pb->set_largest(update.largest);
  pb->set_lr(update.lr);
  pb->set_share(update.share);
  if (update.momentum) fill(pb->mutable_momentum(), *update.momentum);
}
Update from_pb(const pb::Update& pb, Checks& checks) {
  checks.require(std::isfinite(pb.lr()), "a learning rate that is no number");
  checks.require(pb.share() >= 0 && pb.share() <= 1, "a share outside 0 to 1");
  checks.require(pb.largest() <= pb.weight() && (pb.largest() > 0) == (pb.weight() > 0),
                 "a largest weight that is not one of them");
  Update update{{}, pb.weight(), pb.largest(), pb.lr(), pb.share(), std::nullopt};
  if (pb.has_momentum()) update.momentum = from_pb(pb.momentum(), checks);
  update.pushes = all_from_pb<PushId>(pb.pushes(), checks);
  return update;
}

void fill(pb::Recipient* pb, const Recipient& recipient) {
  pb->mutable_node()->set_role(static_cast<std::uint32_t>(recipient.node.role));
  pb->mutable_node()->set_index(recipient.node.index);
  pb->set_incarnation(recipient.incarnation);
  pb->set_step(recipient.step);
}
Recipient from_pb(const pb::Recipient& pb, Checks& checks) {
  checks.require(pb.has_node(), "no node");
  return {from_pb(pb.node(), checks), pb.incarnation(), pb.step()};
}

// ---- messages: to_pb() and from_pb() of each, in the order of messages.h ----

void fill(pb::PolicyState* pb, const PolicyState& state) {
  pb->set_superstep(state.superstep);
  pb->set_transfer_nanoseconds(state.transfer_nanoseconds);
  pb->set_staleness(state.staleness);
  pb->set_behind(state.behind);
}
PolicyState from_pb(const pb::PolicyState& pb, Checks& checks) {
  for (const double value : {pb.staleness(), pb.behind()}) {
    checks.require(std::isfinite(value) && value >= 0, "a staleness that is no number");
  }
  return {pb.superstep(), pb.transfer_nanoseconds(), pb.staleness(), pb.behind()};
}

void fill(pb::RunProgress* pb, const RunProgress& standing) {
  pb->set_samples(standing.samples);
  pb->set_samples_skipped(standing.samples_skipped);
  fill_all(pb->mutable_settled(), standing.settled);
  if (standing.policy != PolicyState{}) fill(pb->mutable_policy(), standing.policy);
}
RunProgress from_pb(const pb::RunProgress& pb, Checks& checks) {
  return {pb.samples(), pb.samples_skipped(), all_from_pb<Range>(pb.settled(), checks),
          pb.has_policy() ? from_pb(pb.policy(), checks) : PolicyState{}};
}

void fill(pb::InFlight* pb, const InFlight& in_flight) {
  for (const Lease& step : in_flight.steps) *pb->add_steps() = to_pb(step);
  fill_all(pb->mutable_samples(), in_flight.samples);
  pb->set_used(in_flight.used);
  pb->set_is_local(in_flight.is_local);
}
InFlight from_pb(const pb::InFlight& pb, Checks& checks) {
  return {all_from_pb<Lease>(pb.steps(), checks), all_from_pb<Range>(pb.samples(), checks),
          pb.used(), pb.is_local()};
}

pb::Register to_pb(const Register& m) {
  pb::Register pb;
  pb.set_life(m.life);
  pb.set_address(text_to_pb(m.address));
  pb.set_decided(m.decided);
  pb.set_version(m.version);
  if (m.standing != RunProgress{}) fill(pb.mutable_standing(), m.standing);
  fill_all(pb.mutable_given(), m.given);
  return pb;
}
Register from_pb(const pb::Register& pb, Checks& checks) {
  return {pb.life(),    text_from_pb(pb.address(), checks), pb.decided(),
          pb.version(), from_pb(pb.standing(), checks),     all_from_pb<Grant>(pb.given(), checks)};
}

pb::Join to_pb(const Join& m) {
  pb::Join pb;
  pb.set_life(m.life);
  pb.set_attempt(m.attempt);
  pb.set_parameter_count(m.parameter_count);
  pb.set_dataset_size(m.dataset_size);
  fill_all(pb.mutable_tensors(), m.tensors);
  pb.set_inputs(text_to_pb(m.inputs));
  pb.set_reads_ahead(m.reads_ahead);
  pb.set_untrained(text_to_pb(m.untrained));
  fill_all(pb.mutable_rules(), m.rules);
  pb.set_policy(text_to_pb(m.policy));
  if (m.local_steps) pb.set_local_steps(*m.local_steps);
  pb.set_start(text_to_pb(m.start));
  pb.set_max_steps(m.max_steps);
  pb.set_has_trained(m.has_trained);
  if (m.in_flight != InFlight{}) fill(pb.mutable_in_flight(), m.in_flight);
  return pb;
}
Join from_pb(const pb::Join& pb, Checks& checks) {
  checks.require(pb.parameter_count() <= kMaxFloats, "a parameter count out of all bounds");
  return {pb.life(),
          pb.attempt(),
          pb.parameter_count(),
          pb.dataset_size(),
          all_from_pb<Tensor>(pb.tensors(), checks),
          text_from_pb(pb.inputs(), checks),
          pb.reads_ahead(),
          text_from_pb(pb.untrained(), checks),
          all_from_pb<OptimizerConfig>(pb.rules(), checks),
          text_from_pb(pb.policy(), checks),
          pb.has_local_steps() ? std::optional(pb.local_steps()) : std::nullopt,
          text_from_pb(pb.start(), checks),
          pb.max_steps(),
          pb.has_trained(),
          from_pb(pb.in_flight(), checks)};
}

pb::Welcome to_pb(const Welcome& m) {
  pb::Welcome pb;
  pb.set_attempt(m.attempt);
  pb.set_incarnation(m.incarnation);
  fill_all(pb.mutable_shards(), m.shards);
  pb.set_initialise(m.initialise);
  pb.set_seed(m.seed);
  if (m.coding != Coding{}) fill(pb.mutable_coding(), m.coding);
  if (m.local != OptimizerConfig{}) fill(pb.mutable_local(), m.local);
  pb.set_compression(static_cast<std::uint32_t>(m.compression));
  pb.set_start(text_to_pb(m.start));
  return pb;
}
Welcome from_pb(const pb::Welcome& pb, Checks& checks) {
  return {pb.attempt(),
          pb.incarnation(),
          all_from_pb<Shard>(pb.shards(), checks),
          pb.initialise(),
          pb.seed(),
          from_pb(pb.coding(), checks),
          from_pb(pb.local(), checks),
          compression_from_pb(pb.compression(), checks),
          text_from_pb(pb.start(), checks)};
}

pb::Expelled to_pb(const Expelled& m) {
  pb::Expelled pb;
  pb.set_incarnation(m.incarnation);
  pb.set_why(text_to_pb(m.why));
  return pb;
}
Expelled from_pb(const pb::Expelled& pb, Checks& checks) {
  return {pb.incarnation(), text_from_pb(pb.why(), checks)};
}

pb::Configure to_pb(const Configure& m) {
  pb::Configure pb;
  pb.set_begin(m.begin);
  pb.set_count(m.count);
  fill_all(pb.mutable_rules(), m.rules);
  fill_all(pb.mutable_parts(), m.parts);
  if (m.coding != Coding{}) fill(pb.mutable_coding(), m.coding);
  fill_all(pb.mutable_tensors(), m.tensors);
  pb.set_first_tensor(m.first_tensor);
  pb.set_compression(static_cast<std::uint32_t>(m.compression));
  return pb;
}
Configure from_pb(const pb::Configure& pb, Checks& checks) {
  check_range(pb.begin(), pb.count(), checks);
  return {pb.begin(),
          pb.count(),
          all_from_pb<OptimizerConfig>(pb.rules(), checks),
          all_from_pb<ShardPart>(pb.parts(), checks),
          from_pb(pb.coding(), checks),
          all_from_pb<TensorShape>(pb.tensors(), checks),
          pb.first_tensor(),
          compression_from_pb(pb.compression(), checks)};
}

pb::Initialise to_pb(const Initialise& m) {
  pb::Initialise pb;
  pb.set_version(m.version);
  pb.mutable_scalars()->Assign(m.scalars.begin(), m.scalars.end());
  if (m.standing != RunProgress{}) fill(pb.mutable_standing(), m.standing);
  return pb;
}
Initialise from_pb(const pb::Initialise& pb, Checks& checks) {
  return {pb.version(), floats_from_pb(pb.scalars(), checks), from_pb(pb.standing(), checks)};
}

pb::Initialised to_pb(const Initialised&) { return {}; }
Initialised from_pb(const pb::Initialised&, Checks&) { return {}; }

pb::Ready to_pb(const Ready& m) {
  pb::Ready pb;
  pb.set_incarnation(m.incarnation);
  return pb;
}
Ready from_pb(const pb::Ready& pb, Checks&) { return {pb.incarnation()}; }

pb::Lease to_pb(const Lease& m) {
  pb::Lease pb;
  pb.set_incarnation(m.incarnation);
  pb.set_step(m.step);
  pb.set_begin(m.begin);
  pb.set_count(m.count);
  pb.set_batch(m.batch);
  pb.set_local_steps(m.local_steps);
  pb.set_lr(m.lr);
  pb.set_used(m.used);
  fill_all(pb.mutable_further(), m.further);
  pb.set_merge_after(m.merge_after);
  pb.set_more(m.more);
  return pb;
}
Lease from_pb(const pb::Lease& pb, Checks& checks) {
  checks.require(pb.begin() <= kMaxSamples && pb.count() <= kMaxSamples - pb.begin(),
                 "samples out of all bounds");
  checks.require(pb.batch() >= 1, "batches of no sample");
  checks.require(std::isfinite(pb.lr()), "a learning rate that is no number");
  return {pb.incarnation(), pb.step(),  pb.begin(),
          pb.count(),       pb.batch(), pb.local_steps(),
          pb.lr(),          pb.used(),  all_from_pb<Range>(pb.further(), checks),
          pb.merge_after(), pb.more()};
}

pb::Parameters to_pb(const Parameters& m) {
  pb::Parameters pb;
  pb.set_incarnation(m.incarnation);
  pb.set_step(m.step);
  pb.set_version(m.version);
  fill_all(pb.mutable_ranks(), m.ranks);
  pb.mutable_scalars()->Assign(m.scalars.begin(), m.scalars.end());
  return pb;
}
Parameters from_pb(const pb::Parameters& pb, Checks& checks) {
  return {pb.incarnation(), pb.step(), pb.version(), all_from_pb<Ranks>(pb.ranks(), checks),
          floats_from_pb(pb.scalars(), checks)};
}

pb::Pull to_pb(const Pull& m) {
  pb::Pull pb;
  pb.set_incarnation(m.incarnation);
  pb.set_step(m.step);
  return pb;
}
Pull from_pb(const pb::Pull& pb, Checks&) { return {pb.incarnation(), pb.step()}; }

pb::Push to_pb(const Push& m) {
  auto pb = push_to_pb<pb::Push>(m);
  pb.set_samples(m.samples);
  pb.set_mixing(m.mixing);
  pb.set_weight(m.weight);
  pb.mutable_rates()->Assign(m.rates.begin(), m.rates.end());
  pb.set_failed(m.failed);
  return pb;
}
Push from_pb(const pb::Push& pb, Checks& checks) {
  return {push_from_pb(pb, checks),           pb.samples(), pb.mixing(), pb.weight(),
          floats_from_pb(pb.rates(), checks), pb.failed()};
}

pb::PushAck to_pb(const PushAck& m) { return push_to_pb<pb::PushAck>(m); }
PushAck from_pb(const pb::PushAck& pb, Checks& checks) { return {push_from_pb(pb, checks)}; }

pb::PushQuery to_pb(const PushQuery& m) { return push_to_pb<pb::PushQuery>(m); }
PushQuery from_pb(const pb::PushQuery& pb, Checks& checks) { return {push_from_pb(pb, checks)}; }

pb::PushMissing to_pb(const PushMissing& m) { return push_to_pb<pb::PushMissing>(m); }
PushMissing from_pb(const pb::PushMissing& pb, Checks& checks) {
  return {push_from_pb(pb, checks)};
}

pb::PushRefused to_pb(const PushRefused& m) {
  auto pb = push_to_pb<pb::PushRefused>(m);
  pb.set_why(text_to_pb(m.why));
  return pb;
}
PushRefused from_pb(const pb::PushRefused& pb, Checks& checks) {
  return {push_from_pb(pb, checks), text_from_pb(pb.why(), checks)};
}

pb::Dropped to_pb(const Dropped& m) {
  auto pb = push_to_pb<pb::Dropped>(m);
  pb.set_cancelled(m.cancelled);
  return pb;
}
Dropped from_pb(const pb::Dropped& pb, Checks& checks) {
  return {push_from_pb(pb, checks), pb.cancelled()};
}

pb::Held to_pb(const Held& m) {
  auto pb = push_to_pb<pb::Held>(m);
  pb.set_samples(m.samples);
  pb.set_decided(m.decided);
  pb.set_repeated(m.repeated);
  pb.set_failed(m.failed);
  return pb;
}
Held from_pb(const pb::Held& pb, Checks& checks) {
  return {push_from_pb(pb, checks), pb.samples(), pb.decided(), pb.repeated(), pb.failed()};
}

pb::Decide to_pb(const Decide& m) {
  pb::Decide pb;
  pb.set_number(m.number);
  fill_all(pb.mutable_updates(), m.updates);
  fill_all(pb.mutable_drop(), m.drop);
  fill_all(pb.mutable_recipients(), m.recipients);
  pb.set_done(m.done);
  if (m.standing != RunProgress{}) fill(pb.mutable_standing(), m.standing);
  return pb;
}
Decide from_pb(const pb::Decide& pb, Checks& checks) {
  return {pb.number(),
          all_from_pb<Update>(pb.updates(), checks),
          all_from_pb<PushId>(pb.drop(), checks),
          all_from_pb<Recipient>(pb.recipients(), checks),
          pb.done(),
          from_pb(pb.standing(), checks)};
}

pb::Decided to_pb(const Decided& m) {
  pb::Decided pb;
  pb.set_number(m.number);
  pb.set_repeated(m.repeated);
  return pb;
}
Decided from_pb(const pb::Decided& pb, Checks&) { return {pb.number(), pb.repeated()}; }

pb::Progress to_pb(const Progress& m) {
  pb::Progress pb;
  pb.set_incarnation(m.incarnation);
  pb.set_step(m.step);
  pb.set_loss(m.loss);
  pb.set_compute_nanoseconds(m.compute_nanoseconds);
  pb.set_pushed_bytes(m.pushed_bytes);
  pb.set_pulled_bytes(m.pulled_bytes);
  pb.set_problem(text_to_pb(m.problem));
  pb.set_local_steps(m.local_steps);
  pb.set_samples(m.samples);
  pb.set_waited_nanoseconds(m.waited_nanoseconds);
  return pb;
}
// A loss may be infinite or no number: a diverging run says so.
Progress from_pb(const pb::Progress& pb, Checks& checks) {
  return {pb.incarnation(),
          pb.step(),
          pb.loss(),
          pb.compute_nanoseconds(),
          pb.pushed_bytes(),
          pb.pulled_bytes(),
          text_from_pb(pb.problem(), checks),
          pb.local_steps(),
          pb.samples(),
          pb.waited_nanoseconds()};
}

pb::Ask to_pb(const Ask& m) {
  pb::Ask pb;
  pb.set_incarnation(m.incarnation);
  pb.set_step(m.step);
  pb.set_local_steps(m.local_steps);
  pb.set_samples(m.samples);
  return pb;
}
Ask from_pb(const pb::Ask& pb, Checks&) {
  return {pb.incarnation(), pb.step(), pb.local_steps(), pb.samples()};
}

pb::Evaluate to_pb(const Evaluate& m) {
  pb::Evaluate pb;
  pb.set_number(m.number);
  pb.set_version(m.version);
  pb.set_skip_older(m.skip_older);
  return pb;
}
Evaluate from_pb(const pb::Evaluate& pb, Checks&) {
  return {pb.number(), pb.version(), pb.skip_older()};
}

pb::Evaluated to_pb(const Evaluated& m) {
  pb::Evaluated pb;
  pb.set_number(m.number);
  pb.set_version(m.version);
  pb.set_accuracy(m.accuracy);
  pb.set_loss(m.loss);
  return pb;
}
Evaluated from_pb(const pb::Evaluated& pb, Checks& checks) {
  checks.require(pb.accuracy() >= 0 && pb.accuracy() <= 1, "an accuracy outside 0 to 1");
  return {pb.number(), pb.version(), pb.accuracy(), pb.loss()};
}

pb::Ping to_pb(const Ping& m) {
  pb::Ping pb;
  pb.set_number(m.number);
  return pb;
}
Ping from_pb(const pb::Ping& pb, Checks&) { return {pb.number()}; }

pb::Pong to_pb(const Pong& m) {
  pb::Pong pb;
  pb.set_number(m.number);
  return pb;
}
Pong from_pb(const pb::Pong& pb, Checks&) { return {pb.number()}; }

pb::Failed to_pb(const Failed& m) {
  pb::Failed pb;
  pb.set_exit_code(m.exit_code);
  pb.set_why(text_to_pb(m.why));
  return pb;
}
Failed from_pb(const pb::Failed& pb, Checks& checks) {
  checks.require(pb.exit_code() <= 255, "an exit code above 255");
  return {pb.exit_code(), text_from_pb(pb.why(), checks)};
}

pb::Goodbye to_pb(const Goodbye& m) {
  pb::Goodbye pb;
  pb.set_has_pushed(m.has_pushed);
  return pb;
}
Goodbye from_pb(const pb::Goodbye& pb, Checks&) { return {pb.has_pushed()}; }

pb::Finish to_pb(const Finish& m) {
  pb::Finish pb;
  pb.set_why(text_to_pb(m.why));
  return pb;
}
Finish from_pb(const pb::Finish& pb, Checks& checks) { return {text_from_pb(pb.why(), checks)}; }

pb::Extend to_pb(const Extend& m) {
  auto pb = push_to_pb<pb::Extend>(m);
  pb.set_round(m.round);
  fill_all(pb.mutable_from(), m.from);
  fill_all(pb.mutable_to(), m.to);
  pb.set_version(m.version);
  return pb;
}
Extend from_pb(const pb::Extend& pb, Checks& checks) {
  return {push_from_pb(pb, checks), pb.round(), all_from_pb<Ranks>(pb.from(), checks),
          all_from_pb<Ranks>(pb.to(), checks), pb.version()};
}

pb::Extension to_pb(const Extension& m) {
  auto pb = push_to_pb<pb::Extension>(m);
  pb.set_round(m.round);
  return pb;
}
Extension from_pb(const pb::Extension& pb, Checks& checks) {
  return {push_from_pb(pb, checks), pb.round()};
}

pb::KeepOptimizer to_pb(const KeepOptimizer& m) {
  pb::KeepOptimizer pb;
  pb.set_incarnation(m.incarnation);
  pb.set_number(m.number);
  return pb;
}
KeepOptimizer from_pb(const pb::KeepOptimizer& pb, Checks&) {
  return {pb.incarnation(), pb.number()};
}

pb::OptimizerState to_pb(const OptimizerState& m) {
  pb::OptimizerState pb;
  pb.set_incarnation(m.incarnation);
  pb.set_number(m.number);
  return pb;
}
OptimizerState from_pb(const pb::OptimizerState& pb, Checks&) {
  return {pb.incarnation(), pb.number()};
}

void fill(pb::Grant* pb, const Grant& given) {
  fill(pb->mutable_recipient(), given.recipient);
  pb->set_version(given.version);
  pb->set_is_decided(given.is_decided);
  pb->set_is_over(given.is_over);
}
Grant from_pb(const pb::Grant& pb, Checks& checks) {
  return {from_pb(pb.recipient(), checks), pb.version(), pb.is_decided(), pb.is_over()};
}

pb::Copy to_pb(const Copy& m) {
  pb::Copy pb;
  *pb.mutable_server() = to_pb(m.server);
  *pb.mutable_configure() = to_pb(m.configure);
  pb.mutable_scalars()->Assign(m.scalars.begin(), m.scalars.end());
  for (const Decide& decide : m.last) *pb.add_last() = to_pb(decide);
  return pb;
}
Copy from_pb(const pb::Copy& pb, Checks& checks) {
  return {from_pb(pb.server(), checks), from_pb(pb.configure(), checks),
          floats_from_pb(pb.scalars(), checks), all_from_pb<Decide>(pb.last(), checks)};
}

pb::CommitMarker to_pb(const CommitMarker& m) {
  pb::CommitMarker pb;
  pb.set_version(m.version);
  if (m.standing != RunProgress{}) fill(pb.mutable_standing(), m.standing);
  pb.set_local_steps(m.local_steps);
  return pb;
}
CommitMarker from_pb(const pb::CommitMarker& pb, Checks& checks) {
  return {pb.version(), from_pb(pb.standing(), checks), pb.local_steps()};
}

// ---- all of them ----

constexpr std::array<std::string_view, kTypes> kNames = {
    "Register",    "Join",          "Welcome",        "Expelled",    "Configure",   "Initialise",
    "Initialised", "Ready",         "Lease",          "Parameters",  "Pull",        "Push",
    "PushAck",     "PushQuery",     "PushMissing",    "PushRefused", "Dropped",     "Held",
    "Decide",      "Decided",       "Progress",       "Ask",         "Evaluate",    "Evaluated",
    "Ping",        "Pong",          "Failed",         "Goodbye",     "Finish",      "Extend",
    "Extension",   "KeepOptimizer", "OptimizerState", "Copy",        "CommitMarker"};

template <std::size_t kIndex>
Result<Message> decode_as(std::span<const std::byte> bytes) {
  using M = std::variant_alternative_t<kIndex, Message>;
  decltype(to_pb(std::declval<const M&>())) pb;
  const auto damaged = [&](std::string_view what) {
    return fail(Code::Corruption, cat("a ", kNames[kIndex], " message with ", what));
  };
  if (!pb.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()))) {
    return damaged("bytes that cannot be read");
  }
  Checks checks;
  M message = from_pb(pb, checks);
  if (!checks.wrong().empty()) return damaged(checks.wrong());
  // Every message has one encoding. Anything else hides something: unknown fields, at any depth.
  const std::string canonical = to_pb(message).SerializeAsString();
  if (!std::ranges::equal(std::as_bytes(std::span(canonical)), bytes)) {
    return damaged("unknown fields");
  }
  return Message{std::move(message)};
}

using Decoder = Result<Message> (*)(std::span<const std::byte>);
template <std::size_t... kIndices>
constexpr std::array<Decoder, kTypes> decoders(std::index_sequence<kIndices...>) {
  return {&decode_as<kIndices>...};
}
constexpr auto kDecoders = decoders(std::make_index_sequence<kTypes>());

}  // namespace

std::string_view name_of(const Message& message) { return kNames[message.index()]; }

std::string encode(const Message& message) {
  return std::visit([](const auto& m) { return to_pb(m).SerializeAsString(); }, message);
}

Result<Message> decode(std::uint32_t type, std::span<const std::byte> bytes) {
  if (type < 1 || type > kTypes) {
    return fail(Code::Corruption, cat("a message of the unknown type ", type));
  }
  if (bytes.size() > Limits{}.head_bytes) {
    return fail(Code::Corruption, cat("a ", kNames[type - 1], " message of ", bytes.size(),
                                      " bytes, more than ", Limits{}.head_bytes));
  }
  return kDecoders[type - 1](bytes);
}

}  // namespace paceline::protocol
