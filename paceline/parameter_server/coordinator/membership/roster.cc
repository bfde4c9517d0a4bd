#include "paceline/parameter_server/coordinator/membership/roster.h"

#include <algorithm>
#include <limits>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/core/agreement.h"
#include "paceline/core/verdict.h"
#include "paceline/parameter_server/shards.h"

namespace paceline::parameter_server {
namespace {

constexpr std::uint64_t kMaxDatasetSize = std::uint64_t{1} << 48U;  // No data set is larger.

constexpr std::uint64_t kMaxReadAhead = 1U << 20U;  // samples
constexpr std::size_t kMaxReplaced = 16;

// `start` is the JSON text of protocol::Join::start.
std::uint64_t count_in(const std::string& start, const char* key) {
  const auto said = parse_json_or_null(start, kPeerJson);
  const auto count = said.find(key);
  return count != said.end() && count->is_number_unsigned() ? count->get<std::uint64_t>() : 0;
}

tl::unexpected<Error> misfit(std::string why) {
  return invalid(std::move(why),
                 "do all processes read the same configuration and the same files?");
}

// `of_run` serves a worker without optimizers of its own.
Status check_tables(const protocol::Join& join, const optim::OptimizerConfig& of_run) {
  for (const Tensor& tensor : join.tensors) {
    if (tensor.kind != TensorKind::Table) continue;
    const bool has_own = tensor.group < join.optimizer_configs.size();
    const Status ok =
        optim::check_for_table(has_own ? join.optimizer_configs[tensor.group] : of_run);
    if (!ok) return ok;
  }
  return {};
}

}  // namespace

Roster::Roster(const CoordinatorOptions& options, const Strategy& strategy)
    : options_(options),
      strategy_(strategy),
      machines_(options_.machines, options_.workers),
      workers_(machines_.ranks()),
      servers_(options_.servers) {
  if (options.history.before) start_ = options.history.before->start;
  for (WorkerId id{0}; id.value < slots(); ++id.value) {
    workers_[id.value].is_dead = !machines_.is_present(id);
    await(id, !is_remote(id) || options_.history.term > 0);
  }
}

// ---- machines ----

core::Machines::Change Roster::update(std::vector<core::Machine> machines) {
  core::Machines::Change change = machines_.update(std::move(machines));
  workers_.resize(machines_.ranks(), Worker{.is_dead = true});
  return change;
}

void Roster::settle(const core::Machines::Change& change) {
  for (const WorkerId worker : change.gone) ended(worker);
  for (const WorkerId worker : change.come) workers_[worker.value].is_dead = false;
}

Duration Roster::transfer_time() const {
  constexpr double kBytesOfAParameter = 3 * sizeof(float);  // AdamW has two vectors.
  constexpr double kUnknownLink = 1e6;                      // bytes per second
  double slowest = std::numeric_limits<double>::infinity();
  bool are_spread = false;
  for (const core::Machine& machine : machines_.all()) {
    if (!machine.is_local && machine.servers.empty()) continue;
    are_spread = are_spread || !machine.is_local;
    const auto known = static_cast<double>(machine.bytes_per_second);
    if (known > 0 || !machine.is_local)
      slowest = std::min(slowest, known > 0 ? known : kUnknownLink);
  }
  const double bytes = kBytesOfAParameter * static_cast<double>(parameter_count_);
  return are_spread ? from_seconds(std::min(2 * bytes / slowest, 3600.0)) : Duration{};
}

// ---- links ----

bool Roster::has(NodeId node) const {
  return (node.role == Role::Worker && node.index < workers_.size()) ||
         (node.role == Role::Server && node.index < servers_.size()) || node == kEvaluator;
}

void Roster::connected(NodeId node, Time now) {
  if (!has(node)) return;
  if (node.role == Role::Worker) workers_[node.index].up = true;
  if (node.role == Role::Evaluator) evaluator_.up = true;
  if (node.role == Role::Server) {
    servers_[node.index].up = true;
    servers_[node.index].is_foreign = options_.history.term > 0;
    servers_[node.index].since = now;
  }
  // A server of another generation may link again and again. That is not a sign of life.
  if (node.role != Role::Server || !servers_[node.index].is_foreign) heard(node, now);
  if (node.role == Role::Server) servers_[node.index].has_spoken = false;
}

void Roster::disconnected(NodeId node, Time now) {
  if (!has(node)) return;
  if (node.role == Role::Worker) workers_[node.index].up = false;
  if (node.role == Role::Evaluator) evaluator_.up = false;
  if (node.role == Role::Server) {
    servers_[node.index].up = false;
    servers_[node.index].since = now;
  }
}

void Roster::heard(NodeId node, Time now) {
  if (!has(node)) return;
  if (node.role == Role::Worker) workers_[node.index].heard = now;
  if (node.role == Role::Server) {
    servers_[node.index].heard = now;
    servers_[node.index].has_spoken = true;
  }
  if (node.role == Role::Evaluator) evaluator_.heard = now;
}

void Roster::start_timeouts(Time now) {
  for (Worker& worker : workers_) worker.heard = now;
  for (Server& server : servers_) server.since = server.heard = now;
  evaluator_.heard = empty_since_ = now;
}

bool Roster::is_up(NodeId node) const {
  if (!has(node)) return false;
  if (node.role == Role::Worker) return workers_[node.index].up;
  return node.role == Role::Server ? servers_[node.index].up : evaluator_.up;
}

// ---- the model ----

Status Roster::fits(NodeId from, const protocol::Join& join) {
  if (join.parameter_count == 0) return misfit("its model has no parameters");
  if (parameter_count_ != 0 && join.parameter_count != parameter_count_) {
    return misfit(cat("its model has ", join.parameter_count, " parameters, the run's has ",
                      parameter_count_));
  }
  if (from.role == Role::Evaluator) {
    parameter_count_ = join.parameter_count;
    return {};
  }
  const std::uint64_t floats = float_count(join.tensors);
  if (floats != join.parameter_count) {
    return misfit(cat("its ", join.tensors.size(), " tensors have ", floats, " values, not ",
                      join.parameter_count));
  }
  if (auto ok = has_model() ? core::check_agreement(join, first_) : fits(join.tensors); !ok)
    return ok;
  const core::BatchSplit split = core::BatchSplit::of(join.start);
  if (auto ok = split.fits(has_model() ? split_ : split); !ok) return ok;
  if (join.dataset_size == 0 || join.dataset_size > kMaxDatasetSize ||
      (first_.dataset_size != 0 && join.dataset_size != first_.dataset_size)) {
    return misfit(
        cat("its training set has ", join.dataset_size, " samples",
            first_.dataset_size == 0 ? "" : cat(", the run's has ", first_.dataset_size)));
  }
  if (auto ok = strategy_.check(join); !ok) return ok;
  for (const protocol::OptimizerConfig& optimizer : join.optimizer_configs) {
    if (auto ok = optim::check(optimizer); !ok) return ok;
  }
  if (auto ok = check_tables(join, options_.optimizer); !ok) return ok;
  const bool is_partitioned = !join.partitions.sizes.empty();
  if (has_model() && is_partitioned) core::add_data_facts(first_.profile, join.profile.facts);
  if (has_model()) return {};
  first_ = join;
  if (options_.history.resume && is_partitioned)
    core::add_data_facts(first_.profile, options_.history.resume->facts);
  if (start_.empty())
    start_ = core::without_reasons(options_.history.resume ? options_.history.resume->start
                                                           : join.start);
  split_ = split;
  has_variables_ = count_in(join.start, "states") > 0;
  last_position_ =
      split.positions * (join.max_steps - std::min(join.max_steps, count_in(start_, "step")));
  epoch_offset_ = split.positions * count_in(start_, "epoch_step") % join.dataset_size;
  if (options_.history.resume) script_state_ = options_.history.resume->optimizer;
  parameter_count_ = join.parameter_count;
  return {};
}

Status Roster::fits(const std::vector<Tensor>& tensors) const {
  return strategy_.code() ? strategy_.code()->check(tensors) : Status{};
}

std::uint64_t Roster::max_shards(const protocol::Join& join) const {
  const bool keeps_tensors_whole = strategy_.code() && strategy_.code()->needs_whole_tensors();
  return keeps_tensors_whole ? join.tensors.size() : max_row_shards(join.tensors);
}

std::vector<std::uint64_t> Roster::cuts() const {
  return strategy_.code() && strategy_.code()->needs_whole_tensors()
             ? cut_between(first_.tensors, options_.servers)
             : cut_between_rows(first_.tensors, options_.servers);
}

std::vector<protocol::OptimizerConfig> Roster::optimizer_configs() const {
  return first_.optimizer_configs.empty() ? std::vector{options_.optimizer}
                                          : first_.optimizer_configs;
}

std::uint64_t Roster::shard_size(std::uint32_t server) const {
  const auto cut = cuts();
  return cut[server + 1] - cut[server];
}

// ---- servers ----

bool Roster::registered(std::uint32_t index, const protocol::Register& message) {
  Server& server = servers_[index];
  const bool is_other = server.process_id != 0 && server.process_id != message.process_id;
  if (is_other) server.initialised = false;
  server.process_id = message.process_id;
  server.address = message.address;
  server.is_foreign = false;
  return !is_other;
}

bool Roster::all_registered() const {
  return std::ranges::all_of(servers_, [](const Server& server) { return server.process_id != 0; });
}

bool Roster::all_initialised() const { return std::ranges::all_of(servers_, &Server::initialised); }

std::optional<protocol::Configure> Roster::configure(std::uint32_t index) const {
  if (first_.tensors.empty() || servers_[index].process_id == 0) return {};
  if (servers_[index].initialised) return {};
  const auto cut = cuts();
  const std::uint64_t begin = cut[index];
  const std::uint64_t end = cut[index + 1];
  protocol::Configure configure{.begin = begin,
                                .count = end - begin,
                                .optimizer_configs = optimizer_configs(),
                                .parts = parts_in(first_.tensors, begin, end),
                                .initialiser = initialiser_};
  if (!strategy_.code()) return configure;
  configure.coding = strategy_.group()->coding();
  if (strategy_.code()->needs_whole_tensors()) {
    configure.tensors = tensors_in(first_.tensors, begin, end);
    configure.batch = partition_samples();
  }
  return configure;
}

// A position of a script may be a whole batch.
std::uint64_t Roster::partition_samples() const {
  auto start = parse_json_or_null(first_.start, kPeerJson);
  const bool has_size = start.is_object() && start["batch_size"].is_number_unsigned();
  const std::uint64_t batch =
      has_size ? start["batch_size"].get<std::uint64_t>() : options_.batch_size;
  if (!split_.is_split()) return batch;
  return split_.partition_size(strategy_.code()->partitions()) *
         std::max<std::uint64_t>(batch / split_.positions, 1);
}

bool Roster::initialised(std::uint32_t index) {
  return !std::exchange(servers_[index].initialised, true);
}

// ---- workers ----

void Roster::set_state(Worker& worker, bool ready, bool ended) {
  if (worker.ready) --ready_;
  if (!worker.ready && !worker.ended) --awaited_;
  worker.ready = ready;
  worker.ended = ended;
  if (worker.ready) ++ready_;
  if (!worker.ready && !worker.ended) ++awaited_;
}

Roster::Answer Roster::admit(WorkerId id, const protocol::Join& join, Time now) {
  Worker& worker = workers_[id.value];
  if (std::ranges::count(worker.replaced, join.process_id) > 0) return {JoinStatus::Replaced};
  if (worker.process_id == join.process_id && join.attempt <= worker.attempt) {
    if (join.attempt < worker.attempt || !is_in(id)) return {JoinStatus::Stale};
    worker.heard = now;
    return {JoinStatus::Repeated, worker.incarnation};
  }
  if (worker.process_id != join.process_id && worker.process_id != 0) {
    worker.replaced.push_back(worker.process_id);
    if (worker.replaced.size() > kMaxReplaced) worker.replaced.erase(worker.replaced.begin());
  }
  if (!is_in(id)) ++count_;
  set_state(worker, false, false);
  worker.is_dead = false;
  worker.incarnation = ++last_incarnation_;
  worker.process_id = join.process_id;
  worker.attempt = join.attempt;
  worker.heard = now;
  worker.caches_model = join.caches_model;
  worker.is_short_of_memory = join.is_short_of_memory;
  worker.has_script_state = join.has_script_state;
  worker.reads_ahead = std::min(join.reads_ahead, kMaxReadAhead);
  worker.reached = join.reached;
  worker.absence = {};
  worker.fingerprint = join.fingerprint;
  return {JoinStatus::Admitted, worker.incarnation};
}

bool Roster::is_absent(WorkerId worker, std::uint64_t batch) const {
  const protocol::Range absence = workers_[worker.value].absence;
  const bool is_inside = batch >= absence.begin && batch - absence.begin < absence.count;
  return is_inside && worker != machines_.main();
}

void Roster::set_absence(WorkerId worker, protocol::Range batches) {
  workers_[worker.value].absence = batches;
}

void Roster::reach(WorkerId worker, std::uint64_t position) {
  workers_[worker.value].reached = std::max(reached(worker), position);
}

void Roster::adopt(WorkerId worker, Incarnation earlier) {
  workers_[worker.value].incarnation = earlier;
  ready(worker);
}

bool Roster::leave(WorkerId worker, Time now) {
  Worker& state = workers_[worker.value];
  set_state(state, false, state.ended || is_remote(worker));  // Nobody waits for its return.
  if (std::exchange(state.incarnation, 0) == 0) return false;
  --count_;
  empty_since_ = now;
  return true;
}

void Roster::ended(WorkerId worker) {
  Worker& state = workers_[worker.value];
  set_state(state, state.ready, true);
  state.is_dead = true;
}

void Roster::await(WorkerId worker, bool is_awaited) {
  Worker& state = workers_[worker.value];
  if (!state.is_dead) set_state(state, state.ready, !is_awaited);
}

Incarnation Roster::incarnation(WorkerId worker) const {
  return worker.value < slots() ? workers_[worker.value].incarnation : 0;
}

std::vector<WorkerId> Roster::members() const {
  std::vector<WorkerId> found;
  for (WorkerId id{0}; id.value < slots(); ++id.value) {
    if (is_in(id)) found.push_back(id);
  }
  return found;
}

std::vector<WorkerId> Roster::ready_workers() const {
  std::vector<WorkerId> found = members();
  std::erase_if(found, [&](WorkerId worker) { return !is_ready(worker); });
  return found;
}

void Roster::ready(WorkerId worker) {
  Worker& state = workers_[worker.value];
  set_state(state, true, state.ended);
}

std::uint64_t Roster::superstep_size() const {
  if (split_.is_split()) return split_.positions;
  return (strategy_.code() ? strategy_.code()->partitions() : ready_) * options_.batch_size;
}

// Workers of other hosts cannot begin a run, but they can go on with one.
bool Roster::all_ended() const {
  return std::ranges::all_of(workers_, has_model() ? &Worker::is_dead : &Worker::ended);
}

std::vector<WorkerId> Roster::silent(Time now, Duration limit) const {
  std::vector<WorkerId> found = members();
  std::erase_if(found, [&](WorkerId id) { return now - workers_[id.value].heard <= limit; });
  return found;
}

// ---- joining ----

std::optional<protocol::Welcome> Roster::welcome(NodeId node) {
  if (!all_registered() || first_.tensors.empty()) return {};  // The node gets its answer later.
  const bool is_worker = node.role == Role::Worker;
  protocol::Welcome welcome{
      .attempt = is_worker ? workers_[node.index].attempt : evaluator_.attempt,
      .incarnation = is_worker ? incarnation(WorkerId{node.index}) : 0,
      .initialise = is_worker && initialiser_ == WorkerId{node.index} && !all_initialised(),
      .seed = options_.seed,
      .start = start_,
      .has_script_state = is_worker && script_state_ && has_script_state({node.index})};
  if (strategy_.group()) welcome.coding = strategy_.group()->coding();
  const auto cut = cuts();
  for (std::uint32_t s = 0; s < options_.servers; ++s) {
    welcome.shards.push_back({s, servers_[s].address, cut[s], cut[s + 1] - cut[s]});
  }
  return welcome;
}

// All models begin alike, so any trusted worker will do. This prefers one of this host. But the
// other workers of a script have audited by now, and the loop's body may have edited their weights.
std::optional<WorkerId> Roster::choose_initialiser() {
  if (all_initialised() || options_.model_for_servers()) return {};
  if (initialiser_ && is_in(*initialiser_)) return initialiser_;
  auto candidates = members();
  const WorkerId main = machines_.main();
  const bool awaits_main = options_.stream_unit == StreamUnit::Batches && main.value < slots() &&
                           machines_.begins_the_run(main) && is_awaited(main);
  std::erase_if(candidates, [&](WorkerId id) {
    return awaits_main ? id != main : !machines_.is_trusted(id) && !machines_.begins_the_run(id);
  });
  std::stable_partition(candidates.begin(), candidates.end(),
                        [&](WorkerId id) { return !is_remote(id); });
  initialiser_ = candidates.empty() ? std::nullopt : std::optional(candidates.front());
  return initialiser_;
}

std::string Roster::missing() const {
  std::vector<std::string> names;
  for (std::uint32_t s = 0; s < servers_.size(); ++s) {
    if (servers_[s].process_id == 0) names.push_back(to_string(server_node(s)));
  }
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    if (!workers_[w].ready && !workers_[w].ended) names.push_back(to_string(worker_node({w})));
  }
  return join(names);
}

}  // namespace paceline::parameter_server
