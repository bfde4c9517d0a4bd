#include "tests/sim/saved.h"

#include <cmath>
#include <stdexcept>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/protocol/reflect.h"
#include "tests/sim/checked_run.h"

namespace paceline::sim {
namespace {

// Each line below defines for_each_name(), which visits the saved fields of a struct or the values
// of an enum.
#define PACELINE_MEMBER(name) visit(#name, &Self::name);
#define PACELINE_VALUE(name) visit(#name, Self::name);
#define PACELINE_NAMES(EACH, Type, ...)                          \
  void for_each_name(const Type*, auto visit) {                  \
    using Self = Type;                                           \
    NLOHMANN_JSON_EXPAND(NLOHMANN_JSON_PASTE(EACH, __VA_ARGS__)) \
  }
#define PACELINE_STRUCT(...) PACELINE_NAMES(PACELINE_MEMBER, __VA_ARGS__)
#define PACELINE_ENUM(...) PACELINE_NAMES(PACELINE_VALUE, __VA_ARGS__)

PACELINE_ENUM(Role, Coordinator, Server, Worker, Evaluator)
PACELINE_ENUM(Compression, Float32, BFloat16, Sparse, Int8, Int4, LowRank)
PACELINE_ENUM(optim::LrScale, PerSample, PerUpdate, SqrtWorkers)
PACELINE_ENUM(optim::MomentumScale, None, Backdated)
PACELINE_ENUM(optim::ScheduleName, Constant, Cosine)
PACELINE_ENUM(parameter_server::StreamUnit, Samples, Batches)
PACELINE_ENUM(core::Transport, Auto, Collective, Tls)
PACELINE_ENUM(Fault::Kind, Kill, Pause, BreakLink, Twin, Stop, Hang)
PACELINE_ENUM(HostFault::Kind, SwitchOff, Pause, Leave, Remove, Save, Reboot)
PACELINE_STRUCT(WorkerId, value)
PACELINE_STRUCT(NodeId, role, index)
PACELINE_STRUCT(TensorShape, rows, columns)
PACELINE_STRUCT(optim::OptimizerConfig, name, momentum, nesterov, weight_decay, lr_decay)
PACELINE_STRUCT(optim::Schedule, name, warmup)
PACELINE_STRUCT(core::Timeouts, silence, hang, server, workers, save, start, rejoin)
PACELINE_STRUCT(core::QuorumOptions, machines, timeout)
PACELINE_STRUCT(core::CheckpointOptions, every, every_samples)
PACELINE_STRUCT(parameter_server::EvaluationOptions, enabled, every_samples, target_accuracy,
                stop_at_target)
PACELINE_STRUCT(parameter_server::CoordinatorOptions, workers, servers, seed, samples, stream_unit,
                batch_size, optimizer, lr, lr_scale, momentum_scale, has_staleness_guard, schedule,
                evaluation, timeouts, quorum, code, data_partitions, checkpoints, compression,
                compression_rank, takes_over)
PACELINE_STRUCT(paceline::lockstep::Options, workers, seed, merges, merge_steps, forces_sharing,
                must_split, takes_over, compression, transport, timeouts, quorum, checkpoints)
PACELINE_STRUCT(cluster::Options, server_hosts, min_machines, both_go_on, trusts_all, restarts,
                election_timeout, lost_after, minority_timeout, server_timeout, join_timeout,
                rejoin_timeout, is_scheduled)
PACELINE_STRUCT(Exponential, mean, min)
PACELINE_STRUCT(SlowPhase, factor, from, until)
PACELINE_STRUCT(Straggler, probability, factor)
PACELINE_STRUCT(Stalls, every, length)
PACELINE_STRUCT(Speed, step, jitter, slow, straggler, fixed, stalls)
PACELINE_STRUCT(Ratio, of, in)
PACELINE_STRUCT(NetworkOptions, latency, jitter, bytes_per_second, loss, duplication, reordering,
                reordering_delay)
PACELINE_STRUCT(LinkOptions, latency, bytes_per_second, slow)
PACELINE_STRUCT(Cut, from, to, both_ways, begin, end)
PACELINE_STRUCT(Fault, kind, node, step, at, restart_after, length, peer)
PACELINE_STRUCT(HostSpec, workers, is_reachable, joins, link, reboot_of, partitions)
PACELINE_STRUCT(HostCut, from, to, begin, end)
PACELINE_STRUCT(HostFault, kind, site, at, length, is_ruthless)
PACELINE_STRUCT(BadWorker, worker, from, steps, factor, hits_payloads)
PACELINE_STRUCT(ScriptOptions, reads_ahead, timeout, epochs, max_steps, breaks_after, optimizer, lr,
                positions, may_count, fixed_share, resize, has_position)
PACELINE_STRUCT(Balance, step, max_regroupings)
PACELINE_STRUCT(TestScenario, seed, policy, run, parameter_count, tensors, tables, dataset_size,
                partition_sizes, script, speeds, step_floor, evaluation, retry, give_up,
                start_within, start_at, hosts, host_cuts, host_faults, agent_faults, agent, network,
                cuts, faults, bad_worker, calm_from, reports_deaths, torn, may_fail, longest_step,
                balance, limit, max_norm, service_time, update_time, payload_scale)
PACELINE_STRUCT(lockstep::Garbage, worker, from, steps, value, is_after_exchange)
PACELINE_STRUCT(lockstep::Hang, worker, step, is_busy, gives_replica)
PACELINE_STRUCT(lockstep::Effort, cold, per_pass, spread, evaluation, audit_pass, dummy)
PACELINE_STRUCT(lockstep::Program, global_batch, min_part, grain, steps, epoch_steps,
                names_last_step, breaks_after, breaks_in_step, exchanges, skips_every, skips_alone,
                fails, garbage, spike_every, spike, hang, slow_load, is_slow_load_busy, validation,
                copy, padding, multiple, sets_seed, validates_every, main_stops_at,
                can_add_dry_runs, effort, has_single_samples, may_count, computes_in_bfloat16)
PACELINE_STRUCT(lockstep::SecondPhase, epoch, is_new_training)
PACELINE_STRUCT(lockstep::Setup, cluster, run, program, capacities, second_phase, collective_faults,
                group_forming)
PACELINE_STRUCT(SavedRun, about, ps, lockstep)

using Tree = nlohmann::ordered_json;

template <typename T>
Tree to_tree(const T& value, const T& usual = {}) {
  Tree tree;
  if constexpr (std::same_as<T, Duration>) {
    tree = value.count();
  } else if constexpr (std::same_as<T, Distribution>) {
    const auto* constant = std::get_if<Constant>(&value.of);
    tree = constant ? to_tree(constant->value) : to_tree(std::get<Exponential>(value.of));
  } else if constexpr (protocol::kIsOptional<T>) {
    if (value) tree = to_tree(*value);
  } else if constexpr (protocol::kIsVector<T>) {
    for (const auto& entry : value) tree.push_back(to_tree(entry));
  } else if constexpr (std::is_enum_v<T>) {
    for_each_name(&value, [&](const char* name, T each) {
      if (each == value) tree = name;
    });
  } else if constexpr (std::is_aggregate_v<T>) {
    tree = Tree::object();
    for_each_name(&value, [&](const char* name, auto member) {
      Tree field = to_tree(value.*member, usual.*member);
      if (field != to_tree(usual.*member, usual.*member)) tree[name] = std::move(field);
    });
  } else {
    tree = value;
  }
  return tree;
}

// Throws if the tree does not fit, as nlohmann's conversions do.
template <typename T>
void from_tree(const Tree& tree, T& value) {
  if constexpr (std::same_as<T, Duration>) {
    value = Duration{tree.get<Duration::rep>()};
  } else if constexpr (std::same_as<T, Distribution>) {
    if (tree.is_object()) return from_tree(tree, value.of.template emplace<Exponential>());
    from_tree(tree, value.of.template emplace<Constant>().value);
  } else if constexpr (protocol::kIsOptional<T>) {
    if (!tree.is_null()) from_tree(tree, value.emplace());
  } else if constexpr (protocol::kIsVector<T>) {
    for (const Tree& entry : tree) from_tree(entry, value.emplace_back());
  } else if constexpr (std::is_enum_v<T>) {
    for_each_name(&value, [&](const char* name, T each) {
      if (tree == name) value = each;
    });
    if (to_tree(value) != tree) throw std::invalid_argument(cat("unknown value ", tree.dump()));
  } else if constexpr (std::is_aggregate_v<T>) {
    Tree rest = tree;
    for_each_name(&value, [&](const char* name, auto member) {
      if (rest.erase(name) > 0) from_tree(tree.at(name), value.*member);
    });
    if (!rest.empty()) throw std::invalid_argument(cat("unknown key '", rest.begin().key(), "'"));
  } else if constexpr (std::same_as<T, float>) {
    value = tree.is_null() ? std::nanf("") : tree.get<float>();  // JSON writes NaN as null.
  } else {
    tree.get_to(value);
  }
}

}  // namespace

std::string to_text(const SavedRun& saved) { return to_tree(saved).dump(1); }

Result<SavedRun> parse_saved_run(std::string_view text) {
  constexpr const char* kFix = "write one with paceline-swarm --save";
  const auto tree = parse_json(text, kLocalJson);
  if (!tree) return fail(tree.error());
  SavedRun saved;
  try {
    from_tree(*tree, saved);
  } catch (const std::exception& error) {
    return fail(Code::InvalidArgument, cat("invalid saved run: ", error.what()), kFix);
  }
  if (saved.ps.has_value() != saved.lockstep.has_value()) return saved;
  return fail(Code::InvalidArgument, "a saved run needs either 'ps' or 'lockstep'", kFix);
}

SimResult run(const SavedRun& saved, const SimOptions& options) {
  if (saved.ps) return run(*saved.ps, options);
  return run(*saved.lockstep, options);
}

}  // namespace paceline::sim
