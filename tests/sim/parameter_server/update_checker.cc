#include <algorithm>
#include <cmath>
#include <cstring>
#include <numeric>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/coding/low_rank_options.h"
#include "paceline/core/sample_order.h"
#include "paceline/parameter_server/sample_stream.h"
#include "paceline/parameter_server/shards.h"
#include "paceline/sync/registry.h"
#include "tests/fixtures/parameter_server/decoded_push.h"
#include "tests/sim/parameter_server/checkers.h"

namespace paceline::sim {
namespace {

bool same_bits(std::span<const float> a, std::span<const float> b) {
  return a.size() == b.size() &&
         (a.empty() || std::memcmp(a.data(), b.data(), a.size_bytes()) == 0);
}

bool is_near(double a, double b) { return std::abs(a - b) <= 1e-6 * std::abs(b) + 1e-12; }

float ratio(std::uint64_t a, std::uint64_t b) {
  return static_cast<float>(static_cast<double>(a) / static_cast<double>(b));
}

// A decision is sent again when it has got its norms. A wrong norm shows in the parameters.
protocol::Decide without_norms(protocol::Decide decide) {
  for (protocol::Update& update : decide.updates) update.norm.reset();
  return decide;
}

}  // namespace

UpdateChecker::UpdateChecker(const TestScenario& scenario, core::GradientSource& source,
                             std::shared_ptr<const CheckedCode> code)
    : scenario_(scenario),
      source_(source),
      tables_(source.tensors()),
      is_calm_(scenario.is_calm()),
      code_(std::move(code)),
      parameters_(scenario.parameter_count),
      sample_states_(scenario.run.samples) {
  is_low_rank_ = coding::is_low_rank(scenario.run.code);
  cut_shards();
  source.initial_parameters(parameters_);
  velocity_.resize(parameters_.size());
  if (optimizer().name != "sgd") {
    adam_ = std::move(*optim::make_optimizer(optimizer(), parameters_.size()));
  }
  versions_[0] = parameters_;
  moments_ = former_ = {now()};
}

void UpdateChecker::cut_shards() {
  const std::uint32_t servers = scenario_.run.servers;
  // With too many servers the run makes no update, and asks for fewer.
  const bool cuts_between = is_low_rank_ && source_.tensors().size() >= servers;
  cuts_ = cuts_between ? parameter_server::cut_between(source_.tensors(), servers)
                       : parameter_server::cut_between_rows(source_.tensors(), servers);
  decided_.assign(servers, 0);
}

std::span<const float> UpdateChecker::shard_of(const std::vector<float>& parameters,
                                               std::uint32_t server) const {
  return std::span(parameters).subspan(cuts_[server], cuts_[server + 1] - cuts_[server]);
}

std::span<const float> UpdateChecker::dense_of(const std::vector<float>& parameters,
                                               std::uint32_t server) const {
  const std::uint64_t end = std::clamp(tables_.dense_count(), cuts_[server], cuts_[server + 1]);
  return shard_of(parameters, server).first(end - cuts_[server]);
}

std::vector<ShardPart> UpdateChecker::parts_of(std::uint32_t server) const {
  return parameter_server::parts_in(source_.tensors(), cuts_[server], cuts_[server + 1]);
}

// ---- leases ----

void UpdateChecker::set(std::uint64_t position, SampleState state) {
  sample_states_[position] = state;
  if (state != SampleState::Applied) return;
  trail_.push_back({last_applied_, position});
  last_applied_ = trail_.size() - 1;
}

void UpdateChecker::put(std::uint64_t begin, std::uint64_t count, SampleState state) {
  for (std::uint64_t i = begin; i < begin + count; ++i) set(i, state);
}

std::string UpdateChecker::leased(WorkerId worker, const protocol::Lease& lease) {
  const PushId push{worker, lease.incarnation, lease.step};
  const auto [step, is_new] = steps_.try_emplace(push);
  if (is_new) {
    if (lease.samples.ranges.empty()) {
      return cat("invariant 6: ", to_string(push), " has no samples");
    }
    step->second = {.version = version_,
                    .gradient = std::vector<Payload>(scenario_.run.servers),
                    .arrived = std::vector<bool>(scenario_.run.servers)};
  }
  if (code_) return take_superstep(push, lease, step->second);
  // A main worker that has lost its helpers gets other parts than those that it has read ahead.
  Stream& stream = streams_[{worker, lease.incarnation}];
  if (is_new && lease.samples.first > stream.pushed && unit() > 1) {
    put(push, stream.pushed, stream.positions.size(), SampleState::Free);
    stream.positions.resize(stream.pushed = lease.samples.first, ~std::uint64_t{0});
  }
  const bool has_fixed_batches = scenario_.policy == "bsp" && is_calm_ && !scenario_.script;
  if (is_new && has_fixed_batches &&
      lease.samples.ranges.front().begin !=
          (version_ * scenario_.run.workers + worker.value) * scenario_.run.batch_size) {
    return cat("invariant 4: ", to_string(push), " does not begin where its rank says");
  }
  return take(push, lease.samples);
}

// A lease names all samples that the worker has not pushed.
std::string UpdateChecker::take(const PushId& push, const protocol::SampleStream& samples) {
  auto& [positions, pushed] = streams_[{push.worker, push.incarnation}];
  std::uint64_t at = samples.first;
  // A cancellation may also take back samples that no lease has named.
  if (at > pushed && pushed == positions.size() &&
      dropped_.contains({push.worker, push.incarnation, push.step - 1})) {
    positions.resize(pushed = at, ~std::uint64_t{0});
  }
  if (at > positions.size()) return cat("invariant 6: a gap in the lease of ", to_string(push));
  for (const protocol::Range& range : samples.ranges) {
    for (std::uint64_t i = range.begin; i < range.begin + range.count; ++i, ++at) {
      if (at < positions.size() && positions[at] == i) continue;
      if (scenario_.run.samples == 0 && i >= sample_states_.size()) sample_states_.resize(i + 1);
      if (at < positions.size() || i >= sample_states_.size() ||
          sample_states_[i] != SampleState::Free) {
        return cat("invariant 6: sample ", i, " is leased to ", to_string(push),
                   " and is not free");
      }
      sample_states_[i] = SampleState::Leased;
      positions.push_back(i);
    }
  }
  return {};
}

void UpdateChecker::put(const PushId& push, std::uint64_t begin, std::uint64_t end,
                        SampleState state) {
  const std::vector<std::uint64_t>& positions = streams_[{push.worker, push.incarnation}].positions;
  for (std::uint64_t i = begin; i < end; ++i) set(positions[i], state);
}

// Frees the samples of a dropped push. If the policy dropped the push, the worker goes on.
// Otherwise all of the worker's remaining samples go to other workers.
void UpdateChecker::give_back(const PushId& push, const Step& step) {
  Stream& stream = streams_[{push.worker, push.incarnation}];
  if (step.first && step.is_told) {
    return put(push, *step.first, *step.first + step.taken, SampleState::Free);
  }
  put(push, step.first.value_or(stream.pushed), stream.positions.size(), SampleState::Free);
  stream.pushed = stream.positions.size();
}

// Under a code, all workers get the same superstep.
std::string UpdateChecker::take_superstep(const PushId& push, const protocol::Lease& lease,
                                          Step& step) {
  const std::uint64_t batch = scenario_.run.batch_size;
  const std::uint32_t partitions = code_->linear->shape().partitions;
  const auto& ranges = lease.samples.ranges;
  if (step.superstep.count == 0) {
    step.superstep = {samples_, std::min(partitions * batch, scenario_.run.samples - samples_)};
    // The rest of a superstep of the former code is a superstep of its own.
    if (may_have_rest() && !ranges.empty())
      step.superstep.count = std::min(step.superstep.count, ranges.front().count);
  }
  const bool is_same = ranges == std::vector{step.superstep};
  // A plain push has one gradient for all samples of its group.
  const std::uint32_t batches = decodes() ? partitions : 1;
  if (is_same && lease.batch * batches == batch * partitions && lease.partitions == batches)
    return {};
  return cat("invariant 6: ", to_string(push), " has another superstep than the others");
}

std::string UpdateChecker::computes(WorkerId worker, const core::Compute& compute,
                                    bool may_be_torn) {
  // The batch belongs to the newest lease of that step. After a pause, it may belong to an earlier
  // incarnation.
  std::string wrong =
      cat("invariant 1: worker ", worker, " computes step ", compute.step, " without a lease");
  for (auto it = steps_.lower_bound(PushId{worker, 0, 0});
       it != steps_.end() && it->first.worker == worker; ++it) {
    if (it->first.step != compute.heads.front().step) continue;  // The step of its weights.
    if (code_ && it->second.superstep != protocol::Range{compute.begin, compute.count}) continue;
    if (!code_) {
      const auto& all = streams_[{worker, it->first.incarnation}].positions;
      std::vector<std::uint64_t> batch(compute.count);
      std::iota(batch.begin(), batch.end(), compute.begin);
      if (std::search(all.begin(), all.end(), batch.begin(), batch.end()) == all.end()) continue;
    }
    wrong = computes(worker, compute, it->second, may_be_torn);
    if (wrong.empty()) return {};
  }
  return wrong;
}

std::string UpdateChecker::computes(WorkerId worker, const core::Compute& compute, const Step& step,
                                    bool may_be_torn) const {
  for (std::uint32_t s = 0; s < compute.parameters.size() && !step.is_void; ++s) {
    const auto values = floats(compute.parameters[s]);
    bool is_known = false;
    for (auto it = versions_.lower_bound(step.version); it != versions_.end(); ++it) {
      const auto exact = dense_of(it->second, s);
      is_known = same_bits(values, exact) || views_.is_view(it->first, {cuts_[s], exact}, values);
      if (!may_be_torn || is_known) break;
    }
    if (is_known) continue;
    return cat("invariant 2: worker ", worker, " computes step ", compute.step,
               " with parameters of shard ", s, " that are not of version ", step.version);
  }
  return {};
}

std::string UpdateChecker::pushed(std::uint32_t server, const protocol::Push& message,
                                  const Payload& payload, const core::GradientComputed& made) {
  const PushId& push = message.push;
  const auto found = steps_.find(push);
  if (found == steps_.end()) return cat("invariant 1: a push without a lease: ", to_string(push));
  Step& step = found->second;
  const Payload& part = made.parts.at(server).payload;
  if (made.step != push.step || made.samples != message.samples ||
      !same_bits(floats(payload), floats(part))) {
    return cat("invariant 2: the gradient of ", to_string(push), " is not what was computed");
  }
  if (step.is_void && is_quantized(message.compression.type)) return {};  // Its shards may be gone.
  const auto parts = step.is_void ? std::vector<ShardPart>() : parts_of(server);
  const Payload dense = parameter_server::split_payload(payload, message.row_bytes).dense;
  const auto gradient = parameter_server::fixtures::decode_push(message.compression, dense, parts);
  if (!gradient) return cat("invariant 2: ", to_string(gradient.error()));
  Payload& kept = step.gradient[server];
  if (kept && !same_bits(floats(kept), floats(*gradient))) {
    return cat("invariant 2: two different gradients as ", to_string(push));
  }
  kept = *gradient;
  if (is_quantized(message.compression.type)) step.unquantized_norm = made.norm;
  step.norm = made.norm;
  step.samples = message.samples;
  step.taken = message.samples + message.failed;
  step.is_pushed = true;
  step.is_early = message.earlier_weights.has_value();
  has_early_steps_ = has_early_steps_ || step.is_early;
  if (!code_ && !step.first && !step.is_dropped) {
    Stream& stream = streams_[{push.worker, push.incarnation}];
    step.first = stream.pushed;
    stream.pushed += step.taken;
    if (stream.pushed > stream.positions.size())
      return "invariant 6: a push of samples without a lease";
  }
  return {};
}

void UpdateChecker::arrived(std::uint32_t server, const PushId& push) {
  if (const auto step = steps_.find(push);
      step != steps_.end() && server < step->second.arrived.size()) {
    step->second.arrived[server] = true;
  }
}

std::string UpdateChecker::told(const PushId& push) {
  std::string wrong = complete(push);
  if (wrong.empty()) steps_.at(push).is_told = true;
  return wrong;
}

std::string UpdateChecker::complete(const PushId& push) const {
  const auto step = steps_.find(push);
  const bool is_complete =
      step != steps_.end() && std::ranges::all_of(step->second.arrived, std::identity{});
  if (is_complete) return {};
  return cat("invariant 2: the policy is told of ", to_string(push), " before all servers hold it");
}

// ---- decisions ----

std::string UpdateChecker::decide(const protocol::Decide& decide) {
  if (decide.number == 0 || decide.number > decides_.size() + 1) {
    return cat("invariant 2: decision ", decide.number, " after ", decides_.size());
  }
  const bool is_known =
      decide.number <= decides_.size() && decides_[decide.number - 1] == without_norms(decide);
  if (is_known && (!is_new_coordinator_ || decide.number <= std::ranges::max(decided_))) return {};
  if (std::exchange(is_new_coordinator_, false)) {
    if (std::ranges::max(decided_) >= decide.number) {
      return cat("invariant 2: decision ", decide.number, " was carried out, and is made again");
    }
    go_back_to(decide.number - 1);
    for (const auto& [worker, in_flight] : going_on_) {
      if (std::string wrong = let_go_on(worker, in_flight); !wrong.empty()) return wrong;
    }
  }
  if (decide.number <= decides_.size()) {
    return cat("invariant 2: decision ", decide.number, " is not what it was");
  }
  if (!decides_.empty()) skipped_ = decides_.back().progress.samples_skipped;
  decides_.push_back(without_norms(decide));
  for (const protocol::Update& update : decide.updates) {
    if (update.calm != calm_.number) calm_ = {update.calm, parameters_, calm_.restored};
    if (update.restores) {
      restore();
    } else if (std::string wrong = apply(update); !wrong.empty()) {
      return wrong;
    }
  }
  for (const protocol::Recipient& recipient : decide.recipients) {
    if (recipient.node.role != Role::Worker) continue;
    // The worker may have received its lease before this decision.
    const auto step = steps_.find({{recipient.node.index}, recipient.incarnation, recipient.step});
    if (step != steps_.end()) step->second.version = version_;
  }
  for (const PushId& push : decide.drop) {
    Step& step = steps_[push];
    if (step.applied_in > 0)
      return cat("invariant 2: dropped after it was applied: ", to_string(push));
    dropped_.insert(push);
    if (std::exchange(step.is_dropped, true)) continue;  // A new coordinator drops it again.
    if (streams_.contains({push.worker, push.incarnation})) give_back(push, step);
  }
  moments_.push_back(now());
  return {};
}

void UpdateChecker::restore() {
  if (calm_.number > 0) parameters_ = calm_.parameters;
  std::ranges::fill(velocity_, 0.0F);
  versions_[++version_] = parameters_;
  calm_.restored = version_;
}

// Whether the last decision has come after the return to the calm weights.
bool UpdateChecker::is_round() const {
  const protocol::Decide& decide = decides_.back();
  return decide.progress.policy.guard.stage == protocol::GuardState::Stage::Synchronous &&
         std::ranges::none_of(decide.updates, &protocol::Update::restores);
}

UpdateChecker::Moment UpdateChecker::now() const {
  Moment now{version_, parameters_, velocity_, samples_, last_applied_, calm_};
  if (!adam_) return now;
  const optim::OptimizerState state = adam_->state();
  now.state.clear();
  for (const auto vector : state.vectors) {
    now.state.insert(now.state.end(), vector.begin(), vector.end());
  }
  now.state.insert(now.state.end(), state.scalars.begin(), state.scalars.end());
  return now;
}

void UpdateChecker::go_back_to(std::uint64_t decisions) {
  decides_.resize(decisions);
  former_.insert(former_.end(), moments_.begin() + static_cast<std::ptrdiff_t>(decisions) + 1,
                 moments_.end());
  moments_.resize(decisions + 1);
  go_back_to(moments_.back());
}

// A run that goes back to a cached model has the same parameters again, with another state of the
// optimizer. So the state decides between such moments.
const UpdateChecker::Moment* UpdateChecker::find(const core::Checkpoint* checkpoint) const {
  if (checkpoint == nullptr) return &former_.front();
  std::vector<float> parameters;
  std::vector<float> state;  // The optimizer's first vector is enough.
  for (const core::Checkpoint::Shard& shard : checkpoint->shards) {
    parameters.insert(parameters.end(), shard.parameters().begin(), shard.parameters().end());
    if (shard.vectors() > 1)
      state.insert(state.end(), shard.vector(1).begin(), shard.vector(1).end());
  }
  const std::vector<float> exact = views_.to_exact(checkpoint->version, parameters);
  const auto has_model = [&](const Moment& moment) {
    return moment.version == checkpoint->version && moment.samples == checkpoint->samples &&
           (same_bits(moment.parameters, parameters) || same_bits(moment.parameters, exact));
  };
  // Under a low-rank code, the oracle's state is only close to that of the servers.
  const Moment* nearest = nullptr;
  double min_distance = HUGE_VAL;
  for (const Moment& moment : former_) {
    if (!has_model(moment)) continue;
    double distance = 0;
    for (std::size_t i = 0; i < std::min(state.size(), moment.state.size()); ++i)
      distance += std::abs(static_cast<double>(state[i] - moment.state[i]));
    if (distance > min_distance) continue;
    nearest = &moment;
    min_distance = distance;
  }
  return nearest;
}

std::string UpdateChecker::rolled_back(const core::Checkpoint* model,
                                       const core::Checkpoint* whole) {
  former_.insert(former_.end(), moments_.begin(), moments_.end());
  const Moment* const then = find(model);
  const Moment* const with_state = find(whole);
  if (then == nullptr || with_state == nullptr)
    return "invariant 2: the run goes back to a model that it never had";
  decides_.clear();
  moments_ = {*then};
  if (model != nullptr) {  // A worker's cached model may be a quantized view of that moment.
    auto next = moments_.back().parameters.begin();
    for (const auto& shard : model->shards) next = std::ranges::copy(shard.parameters(), next).out;
  }
  moments_.back().state = with_state->state;
  moments_.back().calm = {};
  go_back_to(moments_.back());
  versions_ = {{version_, parameters_}};
  cut_shards();
  for (auto& [push, step] : steps_) step.is_void = true;
  return {};
}

// The worker keeps its step and its samples, unless the servers have decided that step.
std::string UpdateChecker::let_go_on(WorkerId worker, const protocol::InFlight& in_flight) {
  const Incarnation incarnation = in_flight.incarnation;
  PushId open{worker, incarnation, 0};
  for (const protocol::Decide& decide : decides_) {
    for (const PushId& push : decide.drop) {
      if (push.worker == worker && push >= open) open = {worker, push.incarnation, push.step + 1};
    }
    for (const protocol::Recipient& recipient : decide.recipients) {
      if (recipient.node == worker_node(worker)) open = parameter_server::push_of(recipient);
    }
  }
  if (steps_.contains(open) && steps_.at(open).applied_in > 0) ++open.step;
  if (open.incarnation != incarnation || open.step != in_flight.step) {
    return cat("invariant 2: worker ", worker, " goes on with a step that is over");
  }
  steps_.erase(steps_.upper_bound(open), steps_.lower_bound({worker, incarnation + 1, 0}));
  Step& step = steps_.at(open);
  step.is_dropped = step.is_told = false;
  dropped_.erase(open);
  if (code_) return {};
  Stream& stream = streams_.at({worker, incarnation});
  const std::uint64_t end = parameter_server::end_of(in_flight.samples);
  if (end > stream.positions.size())
    return cat("invariant 6: worker ", worker, " has samples of nobody");
  stream.positions.resize(end);
  for (std::uint64_t i = in_flight.samples.first; i < end; ++i) {
    if (std::exchange(sample_states_[stream.positions[i]], SampleState::Leased) ==
        SampleState::Free)
      continue;
    return cat("invariant 6: worker ", worker, " goes on with sample ", stream.positions[i],
               ", which is not free");
  }
  step.first = step.is_pushed ? std::optional(in_flight.samples.first) : std::nullopt;
  stream.pushed = in_flight.samples.first + step.taken;
  return {};
}

void UpdateChecker::go_back_to(const Moment& then) {
  version_ = then.version;
  parameters_ = then.parameters;
  samples_ = then.samples;
  calm_ = then.calm;
  versions_.erase(versions_.upper_bound(version_), versions_.end());
  if (adam_) {
    auto from = then.state.begin();
    const optim::OptimizerState state = adam_->state();
    const auto take = [&](std::span<float> numbers) {
      std::copy_n(from, numbers.size(), numbers.begin());
      from += static_cast<std::ptrdiff_t>(numbers.size());
    };
    for (const auto vector : state.vectors) take(vector);
    take(state.scalars);
  } else {
    velocity_ = then.state;
  }
  std::ranges::fill(sample_states_, SampleState::Free);
  for (auto& [push, step] : steps_) {
    if (step.applied_in > version_) step.applied_in = 0;
    if (step.applied_in == 0) step.is_dropped = true;
  }
  last_applied_ = then.trail;
  for (std::size_t at = last_applied_; at != 0; at = trail_[at].before) {
    sample_states_[trail_[at].position] = SampleState::Applied;
  }
}

std::string UpdateChecker::apply(const protocol::Update& update) {
  std::uint64_t samples = 0;
  std::uint64_t largest = 0;
  std::uint64_t last = 0;
  for (const PushId& push : update.pushes) {
    if (std::string wrong = complete(push); !wrong.empty()) return wrong;
    Step& step = steps_.at(push);
    if (step.applied_in > 0 || step.is_dropped) {
      return cat("invariant 2: applied ", step.is_dropped ? "after it was dropped" : "twice", ": ",
                 to_string(push));
    }
    const Version used = step.is_early
                             ? steps_.at({push.worker, push.incarnation, push.step - 1}).version
                             : step.version;
    staleness_ += version_ - used;
    if (is_round() && used != version_)
      return cat("invariant 23: ", to_string(push), " is stale, and the run is synchronous");
    step.applied_in = version_ + 1;
    ++pushes_;
    if (code_) continue;
    const std::uint64_t begin = streams_[{push.worker, push.incarnation}].positions[*step.first];
    if (begin < last) return "invariant 4: an update not in the order of batches";
    last = begin;
    samples += step.samples;
    largest = std::max(largest, step.samples);
    // Other workers get the samples that failed.
    put(push, *step.first, *step.first + step.taken, SampleState::Free);
    put(push, *step.first, *step.first + step.samples, SampleState::Applied);
  }
  if (code_) {
    const protocol::Range& superstep = steps_.at(update.pushes.front()).superstep;
    samples = superstep.count;
    largest = std::min(scenario_.run.batch_size, superstep.count);
    put(superstep.begin, superstep.count, SampleState::Applied);
  }
  // Plain pushes of groups have relative weights, which check_sum() judges by their result.
  if ((!code_ || decodes()) && (update.weight != samples || update.largest != largest)) {
    return cat("invariant 6: an update that weighs ", samples, " says that it weighs ",
               update.weight);
  }
  if (std::string wrong = check_rate(update); !wrong.empty()) return wrong;
  if (update.pushes.size() > 1 && may_merge()) ++merged_updates_;
  samples_ += samples;
  std::vector<float> mean;
  std::vector<bool> moves(tables_.dense_count(), true);  // A row moves only if a push touches it.
  moves.resize(parameters_.size());
  if (!decodes()) average(update, mean, moves);
  if (code_) {
    if (std::string wrong = decode(update, mean); !wrong.empty()) return wrong;
    if (std::string wrong = check_sum(update, mean); !wrong.empty()) return wrong;
  }
  if (std::string wrong = clip(update, mean); !wrong.empty()) return wrong;
  const std::vector<float> before = is_low_rank_ ? parameters_ : std::vector<float>();
  if (samples > 0) move(mean, moves, update);
  float& moved = moved_[version_ + 1];
  for (std::size_t i = 0; i < before.size(); ++i) {
    moved = std::max(moved, std::abs(parameters_[i] - before[i]));
  }
  versions_[++version_] = parameters_;
  return {};
}

// The run merges pushes only if its updates take time.
bool UpdateChecker::may_merge() const {
  if (scenario_.update_time == Duration{}) return false;
  const auto policy = sync::make_policy(scenario_.policy);
  return policy && (*policy)->allows_merging() && !code_ &&
         scenario_.run.lr_scale != optim::LrScale::PerUpdate && !is_round();
}

// The update would then move less than its pushes would one by one.
bool UpdateChecker::exceeds_a_step(const protocol::Update& update) const {
  if (!scenario_.script) return update.weight > scenario_.run.batch_size * scenario_.run.workers;
  return update.weight > unit() && 2 * update.share > 1 + 1e-6;
}

// An update of m samples moves by m/M of a step. M is the planned number of samples of its
// superstep, at most one batch per worker. Under bsp and codes, an undisturbed superstep is a whole
// step. Under an asynchronous policy, a script's superstep is at most two steps.
std::string UpdateChecker::check_rate(const protocol::Update& update) const {
  const double done = static_cast<double>(samples_ + skipped_) /
                      static_cast<double>(std::max<std::uint64_t>(scenario_.run.samples, 1));
  const double base = optim::lr_at(scenario_.run.schedule, scenario_.run.lr, std::min(done, 1.0));
  const bool is_known = !scenario_.policy.empty();  // A test may bring its own policy.
  const bool is_own_step = is_known && scenario_.script && !scenario_.policy.starts_with("bsp") &&
                           !scenario_.policy.starts_with("backup") &&
                           !scenario_.policy.starts_with("k_sync") && !is_round();
  if (is_own_step && update.pushes.size() > 1 && !may_merge())
    return "invariant 2: two steps share an update";
  const protocol::Backdating backdating = update.backdating.value_or(protocol::Backdating{});
  const bool is_corrected = scenario_.run.momentum_scale == optim::MomentumScale::Backdated;
  auto share = static_cast<double>(update.share);
  if (is_own_step) share = std::min({double{ratio(update.weight, unit())}, 2 * share, 1.0});
  if (may_merge() && update.pushes.size() > 1 && exceeds_a_step(update))
    return cat("invariant 2: a merged update that weighs ", update.weight, " exceeds one step");
  if (share > 0 && !is_near(backdating.share, is_corrected ? share : 1))
    return cat("invariant 2: a share of ", share, " is backdated as ", backdating.share);
  if (unit() > 1 && !is_own_step) return check_part(update);
  const bool may_be_rest = code_ && may_have_rest();
  const std::uint64_t whole =
      scenario_.run.batch_size * unit() *
      (may_be_rest ? code_->linear->shape().partitions : scenario_.run.workers);
  const bool is_whole =
      code_ ? !may_be_rest : (scenario_.policy == "bsp" && is_calm_ && update.weight > 0);
  const double min_share =
      is_whole ? 1 : std::min(1.0, static_cast<double>(update.weight) / static_cast<double>(whole));
  if (std::max<double>(share, update.share) < min_share - 1e-6 || share > 1) {
    return cat("invariant 2: an update that weighs ", update.weight, " has a share of ", share);
  }
  const bool per_update = scenario_.run.lr_scale == optim::LrScale::PerUpdate;
  if (has_rate(update, per_update ? base : base * share)) return {};
  return cat("invariant 2: an update with the learning rate ", update.lr, ", base ", base,
             ", share ", share);
}

// Stale gradients cool down before the run or an epoch ends. The ramp covers at most 5% of it.
bool UpdateChecker::has_rate(const protocol::Update& update, double usual) const {
  const auto rate = static_cast<double>(update.lr);
  if (!update.backdating || update.backdating->behind == 0) return is_near(rate, usual);
  const std::uint64_t done = samples_ + skipped_;
  const std::uint64_t span = scenario_.script ? scenario_.dataset_size : scenario_.run.samples;
  std::uint64_t left = span - done % span;
  const std::uint64_t last = scenario_.script ? scenario_.script->max_steps * unit() : 0;
  if (last > done) left = std::min(left, last - done);
  const double min_rate = usual * std::min(1.0, static_cast<double>(ratio(20 * left, span)));
  // Adam is damped once a worker has computed ahead.
  const double damping =
      adam_ && has_early_steps_ ? std::min(2.5 / update.backdating->behind, 1.0) : 1;
  return is_near(rate, std::clamp(rate, damping * min_rate, usual));
}

// Under bsp, each update is the script's next batch, whoever comes and goes.
std::string UpdateChecker::check_part(const protocol::Update& update) const {
  if (update.weight == 0) return {};
  const auto applied = std::span(sample_states_).first(samples_ + update.weight);
  const bool is_next = update.weight == unit() &&
                       std::ranges::count(applied, SampleState::Applied) == std::ssize(applied);
  if (scenario_.policy == "bsp" && !is_next && decides_.back().progress.samples_skipped == 0)
    return cat("invariant 4: version ", version_ + 1, " is not a step of one machine");
  const bool per_update = scenario_.run.lr_scale == optim::LrScale::PerUpdate;
  const double rate = per_update ? 1 : std::min(1.0F, ratio(update.weight, unit()));
  if (has_rate(update, rate)) return {};
  return cat("invariant 2: an update of ", update.weight, " samples has the learning rate ",
             update.lr);
}

void UpdateChecker::average(const protocol::Update& update, std::vector<float>& mean,
                            std::vector<bool>& moves) const {
  mean.resize(parameters_.size());
  if (update.weight == 0) return;
  for (std::size_t p = 0; p < update.pushes.size(); ++p) {
    const Step& step = steps_.at(update.pushes[p]);
    const float factor = ratio(code_ ? update.weights.at(p) : step.samples, update.largest);
    if (factor == 0) continue;
    for (std::size_t s = 0; s < step.gradient.size(); ++s) {
      const auto values = floats(step.gradient[s]);
      for (std::size_t i = 0; i < values.size(); ++i) mean[cuts_[s] + i] += factor * values[i];
    }
    tables_.add(update.pushes[p], factor, mean, moves);
  }
  for (float& value : mean) value /= ratio(update.weight, update.largest);
}

// Repeats the server's arithmetic, one number at a time.
std::string UpdateChecker::decode(const protocol::Update& update, std::vector<float>& mean) {
  std::vector<PushId> pushes = update.pushes;
  std::ranges::sort(pushes, {}, [&](const PushId& push) { return code_->slots_of({push}); });
  const auto weights = code_->linear->decoding_of(code_->slots_of(pushes));
  if (!weights) return cat("invariant 7: ", to_string(weights.error()));
  if (is_low_rank_ || !decodes()) return {};
  for (std::uint32_t s = 0; s < scenario_.run.servers; ++s) {
    const std::uint64_t size = cuts_[s + 1] - cuts_[s];
    const std::uint64_t components = code_->linear->shape().components;
    const std::uint64_t length = (size + components - 1) / components;
    for (std::uint64_t i = 0; i < size; ++i) {
      double value = 0;  // The server rounds this sum once.
      float plain = 0;   // If all weights are 1, it rounds after each term.
      bool is_plain = true;
      for (std::size_t p = 0; p < pushes.size(); ++p) {
        const double weight = (*weights)->at(i / length, p);
        if (weight == 0) continue;
        const float term = floats(steps_.at(pushes[p]).gradient[s])[i % length];
        value += weight * static_cast<double>(term);
        plain += term;
        is_plain = is_plain && weight == 1;
      }
      mean.push_back((is_plain ? plain : static_cast<float>(value)) /
                     ratio(update.weight, update.largest));
    }
  }
  return {};
}

// Lossy pushes are the same for all workers with the same partitions.
std::string UpdateChecker::check_groups(const protocol::Update& update) const {
  std::map<std::uint32_t, const Step*> groups;  // By their first partitions.
  for (const PushId& push : update.pushes) {
    const auto held = code_->linear->partitions_of(code_->slots_of({push}).front());
    if (held.empty()) continue;
    const Step& step = steps_.at(push);
    const Step& first = *groups.try_emplace(held.front(), &step).first->second;
    for (std::uint32_t s = 0; s < scenario_.run.servers; ++s) {
      if (!same_bits(floats(step.gradient[s]), floats(first.gradient[s])))
        return cat("invariant 7: ", to_string(push), " differs from the push of its group");
    }
  }
  return {};
}

// For invariant 7, this recomputes the plain mean over the superstep's samples.
std::string UpdateChecker::check_sum(const protocol::Update& update, std::vector<float>& mean) {
  const Step& step = steps_.at(update.pushes.front());
  const std::vector<float> parameters = views_.to_view(step.version, versions_.at(step.version));
  const std::vector<std::uint64_t>& sizes = scenario_.partition_sizes;
  const core::PartitionedOrder order(scenario_.run.seed,
                                     sizes.empty() ? std::vector{scenario_.dataset_size} : sizes);
  std::vector<double> sum(parameters.size());
  double size = 0;
  const std::uint64_t end = step.superstep.begin + step.superstep.count;
  for (std::uint64_t begin = step.superstep.begin; begin < end; begin += scenario_.run.batch_size) {
    std::vector<std::uint64_t> samples;
    for (std::uint64_t i = begin; i < std::min(end, begin + scenario_.run.batch_size); ++i) {
      samples.push_back(order.sample_at(i));
    }
    const std::vector<float> gradient = tables_.gradient(source_, samples, parameters);
    if (gradient.empty()) return "no gradient";
    const double weight =
        static_cast<double>(samples.size()) / static_cast<double>(step.superstep.count);
    for (std::size_t i = 0; i < sum.size(); ++i) {
      sum[i] += weight * static_cast<double>(gradient[i]);
      size = std::max(size, std::abs(static_cast<double>(gradient[i])));
    }
  }
  if (is_low_rank_) {
    mean.clear();
    for (const double value : sum) mean.push_back(static_cast<float>(value));
    return {};
  }
  if (code_->linear->is_approximate()) return {};  // Such a code does not guarantee the plain mean.
  double tolerance = 1e-5;
  if (step.unquantized_norm) {
    if (std::string wrong = check_groups(update); !wrong.empty()) return wrong;
    tolerance = scenario_.run.compression == Compression::LowRank ? 10 : 1.01 / 14;
  }
  double error = 0;
  for (std::size_t i = 0; i < sum.size(); ++i) {
    error = std::max(error, std::abs(sum[i] - static_cast<double>(mean[i])));
  }
  if (error <= tolerance * std::max(1e-3, size)) return {};
  return cat("invariant 7: the decoded mean is off by ", error, ", the gradients are up to ", size);
}

// Does what torch.nn.utils.clip_grad_norm_ does. The norm of a single push comes from its worker,
// which sums with less precision, and before it quantizes the gradient.
std::string UpdateChecker::clip(const protocol::Update& update, std::vector<float>& mean) const {
  if (scenario_.max_norm == 0) return {};
  double square = 0;
  for (const float value : mean) square += std::pow(static_cast<double>(value), 2);
  const std::optional<double>& unquantized = steps_.at(update.pushes.front()).unquantized_norm;
  if (unquantized && !decodes() && update.pushes.size() == 1) square = std::pow(*unquantized, 2);
  if (may_merge() && update.norm && update.pushes.size() > 1)
    square = std::pow(mean_norm(update), 2);
  const double norm = update.norm.value_or(std::sqrt(square));
  if (std::abs(norm - std::sqrt(square)) > 1e-4 * norm + 1e-12)
    return cat("invariant 2: a mean of norm ", std::sqrt(square), " is clipped as ", norm);
  const double scale = std::min(1.0, static_cast<double>(scenario_.max_norm) / (norm + 1e-6));
  for (float& value : mean) value *= static_cast<float>(scale);
  return {};
}

// Merged pushes are clipped by the weighted mean of their own norms.
double UpdateChecker::mean_norm(const protocol::Update& update) const {
  double norm = 0;
  for (const PushId& push : update.pushes) {
    const Step& step = steps_.at(push);
    if (step.samples > 0) norm += step.norm * double{ratio(step.samples, update.weight)};
  }
  return norm;
}

void UpdateChecker::move(const std::vector<float>& mean, const std::vector<bool>& moves,
                         const protocol::Update& update) {
  const float lr = scenario_.script ? update.lr * scenario_.script->lr : update.lr;
  const auto [share, rate, behind] = update.backdating.value_or(protocol::Backdating{});
  if (adam_) {
    const kernels::Rule rule = adam_->begin(lr, {share, rate, behind});
    for (std::size_t i = 0; i < parameters_.size(); ++i) {
      if (moves[i]) rule.apply(&parameters_[i], &mean[i], i, 1);
    }
    return;
  }
  const optim::OptimizerConfig& config = optimizer();
  const auto momentum = static_cast<float>(config.momentum);
  const auto decay = static_cast<float>(config.weight_decay);
  const auto backdated = optim::backdate(config.momentum, config.nesterov, {share, rate, behind});
  for (std::size_t i = 0; i < parameters_.size(); ++i) {
    if (!moves[i]) continue;
    const float d = mean[i] + decay * parameters_[i];
    if (backdated) {
      const float v = velocity_[i];
      velocity_[i] = backdated->kept * v + backdated->entered * d;
      parameters_[i] -= lr * (backdated->carried * v + backdated->displaced * d);
      continue;
    }
    velocity_[i] = momentum * velocity_[i] + d;
    parameters_[i] -= lr * (config.nesterov ? d + momentum * velocity_[i] : velocity_[i]);
  }
}

// ---- servers ----

std::string UpdateChecker::served(std::uint32_t server, const protocol::Parameters& head,
                                  const Payload& payload) {
  const auto version = versions_.find(head.version);
  if (version == versions_.end()) return cat("invariant 2: there is no version ", head.version);
  tables_.served(head, cuts_[server], shard_of(version->second, server));
  const Payload values = parameter_server::split_payload(payload, head.rows.bytes).dense;
  const std::span<const float> sent = floats(values);  // A checkpoint adds the optimizer's state.
  const std::span<const float> exact =
      head.rows.bytes > 0 ? dense_of(version->second, server) : shard_of(version->second, server);
  const std::size_t size = exact.size();
  if (head.format.has_exact && (sent.size() < size || !same_bits(sent.first(size), exact))) {
    return cat("invariant 2: server ", server, " sends other parameters than those of version ",
               head.version);
  }
  if (head.format.view == 0) return {};
  const bool is_difference = head.format.base != 0 && head.format.base != head.format.view;
  if (is_difference && head.version == calm_.restored)
    return "invariant 23: the restored weights are sent as a quantized difference";
  return views_.served({cuts_[server], exact}, parts_of(server), head, values);
}

std::string UpdateChecker::stepped(const parameter_server::Server& server, std::uint32_t index) {
  const std::uint64_t decided = server.decided();
  if (decided == decided_[index]) return {};
  if (decided < decided_[index]) return cat("invariant 2: server ", index, " goes back");
  if (decided >= moments_.size())
    return cat("invariant 2: server ", index, " is ahead of decisions");
  decided_[index] = decided;
  Moment& moment = moments_[decided];
  if (server.version() != moment.version) {
    return cat("invariant 2: server ", index, " has version ", server.version(), " after decision ",
               decided, ", not ", moment.version);
  }
  if (is_low_rank_) return adopt(server, index, moment);
  if (!same_bits(server.parameters(), shard_of(moment.parameters, index))) {
    return cat("invariant 2: the parameters of server ", index, " after decision ", decided,
               " are not those of the oracle");
  }
  return {};
}

// Checks invariant 7 for sketches: the server's parameters must be close to the result of the plain
// sum. The checker then continues from the server's parameters.
std::string UpdateChecker::adopt(const parameter_server::Server& server, std::uint32_t index,
                                 Moment& moment) {
  const auto there = server.parameters();
  const auto here = shard_of(moment.parameters, index);
  if (there.size() != here.size()) return cat("invariant 2: server ", index, " has another shard");
  float off = 0;
  for (std::size_t i = 0; i < there.size(); ++i) {
    const float each = std::abs(there[i] - here[i]);
    off = each <= off ? off : each;  // This keeps a NaN.
  }
  const float moved = moved_[moment.version];
  if (!(off <= 5e-3F * moved + 1e-5F)) {
    return cat("invariant 7: after version ", moment.version, " server ", index, " is off by ", off,
               " where the plain sum moves by ", moved);
  }
  const auto put = [&](std::vector<float>& parameters) {
    std::ranges::copy(there, parameters.begin() + static_cast<std::ptrdiff_t>(cuts_[index]));
  };
  put(moment.parameters);
  put(versions_.at(moment.version));
  if (version_ == moment.version) put(parameters_);
  return {};
}

// ---- the end ----

// The scripts train every batch before their end and none after it. Only an early end of the main
// script, or the loss of it, leaves batches untrained.
std::string UpdateChecker::check_script_end(const core::RunStats& stats) const {
  const std::uint64_t end = scenario_.script->end(scenario_.dataset_size);
  const auto& breaks = scenario_.script->breaks_after;
  const bool may_end_early = scenario_.may_fail || (!breaks.empty() && breaks.front());
  for (std::uint64_t i = end; i < sample_states_.size(); ++i) {
    if (sample_states_[i] == SampleState::Applied)
      return cat("invariant 6: batch ", i, " is trained after the end");
  }
  if (samples_ == end || may_end_early) return {};
  // A loop that may count its steps does not repeat one for the samples of a lost worker.
  const bool is_listed = samples_ + stats.samples.skipped * unit() >= end;
  if (scenario_.script->may_count && is_listed) return {};
  return cat("invariant 6: ", samples_, " of the scripts' ", end, " batches are applied");
}

std::string UpdateChecker::at_end(const core::RunStats& stats,
                                  const std::vector<float>& parameters) const {
  if (!same_bits(parameters, parameters_)) {
    return "invariant 2: the parameters at the end are not those of the oracle";
  }
  if (stats.version != version_) return "invariant 2: the version at the end is another";
  const auto applied =
      static_cast<std::uint64_t>(std::ranges::count(sample_states_, SampleState::Applied));
  if (stats.samples.applied != samples_ / unit() || applied != samples_) {
    return "invariant 6: the samples are miscounted";
  }
  std::uint64_t stale = 0;
  std::uint64_t reported = 0;
  for (const auto& [staleness, count] : stats.pushes.staleness) {
    stale += count;
    reported += staleness * count;
  }
  if (!had_takeover_ && reported != staleness_)
    return cat("invariant 1: the staleness sums to ", staleness_, ", and the run reports ",
               reported);
  const bool is_counted = had_takeover_ || (stats.pushes.applied == pushes_ && stale == pushes_);
  if (!is_counted) return "invariant 6: the pushes are miscounted";
  if (scenario_.script) return check_script_end(stats);
  if (stats.target_reached && scenario_.run.evaluation.stop_at_target) return {};
  if (samples_ + stats.samples.skipped == scenario_.run.samples) return {};
  return cat("invariant 6: ", samples_, " of ", scenario_.run.samples, " samples are applied");
}

}  // namespace paceline::sim
