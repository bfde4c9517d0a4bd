#include "paceline/runtime/job.h"

#include <array>
#include <cmath>
#include <stdexcept>
#include <type_traits>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"

// These serializers need no versions, because both ends come from the same build.
namespace nlohmann {

template <>
struct adl_serializer<paceline::Duration> {
  static void to_json(json& j, paceline::Duration value) { j = value.count(); }
  static void from_json(const json& j, paceline::Duration& value) {
    value = paceline::Duration{j.get<std::int64_t>()};
  }
};
template <typename T>
struct adl_serializer<std::optional<T>> {  // It travels as a list of at most one value.
  static void to_json(json& j, const std::optional<T>& value) {
    j = json::array();
    if (value) j.push_back(*value);
  }
  static void from_json(const json& j, std::optional<T>& value) {
    if (!j.empty()) value = j.at(0).get<T>();
  }
};

template <typename... Types>
struct adl_serializer<std::variant<Types...>> {  // It travels as its index and its value.
  using Variant = std::variant<Types...>;
  static void to_json(json& j, const Variant& value) {
    j = json::array({value.index()});
    std::visit(
        [&]<typename T>(const T& each) {
          if constexpr (!std::is_empty_v<T>) j.push_back(each);
        },
        value);
  }
  static void from_json(const json& j, Variant& value) {
    using Read = Variant (*)(const json&);
    static constexpr std::array<Read, sizeof...(Types)> kReads{&read<Types>...};
    value = kReads.at(j.at(0).get<std::size_t>())(j);
  }
  template <typename T>
  static Variant read(const json& j) {
    if constexpr (std::is_empty_v<T>) {
      return Variant(std::in_place_type<T>);
    } else {
      return Variant(std::in_place_type<T>, j.at(1).get<T>());
    }
  }
};

}  // namespace nlohmann

namespace paceline {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(WorkerId, value)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(NodeId, role, index)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Error, code, what, fix, where)
}  // namespace paceline

namespace paceline::protocol {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(PartRule, least, multiple, verdict)
}  // namespace paceline::protocol

namespace paceline::core {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ProcessDied, node, exit_code, signal, cause, returns,
                                   out_of_memory)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(StopRequested, exit_code, why, drains, saves_cache, stays,
                                   run_exit_code)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Stop, exit_code, why, run_exit_code, successor)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Replicated, is_replicated, copy)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Machine, first_worker, workers, is_local, is_present,
                                   bytes_per_second, servers, id, main_worker, is_trusted)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(MachinesChanged, machines)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(LeaseRenewed, until)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(BackupDropped, copy)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(MainChanged, is_main)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Failure, node, cause, signal, exit_code, text, at, at_step)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Alert, kind, worker, text, at)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Contribution, pushes, samples, until)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Lateness, stalls, away, cost, replayed_steps, copies, stood_in)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(WorkerStats, state, steps, waited, loss, compute, busy, share,
                                   applied, supplied, machine, limit, late)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Skipped, begin, count, worker, step, why)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(EvaluationStats, at, version, samples, accuracy, loss)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(TrainedAgain, worker, coordinator, server)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(SampleCounts, budget, applied, before, leased, skipped, again,
                                   leases_lost)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(PushStats, applied, dropped, repeated, failed, cancelled,
                                   barriers, staleness, clock_gap_max)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ByteCounts, pushed, pulled)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(CheckpointStats, written, problem)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ModelStats, parameter_count, saved, sha256)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Stall, worker, at, step, substitutes, cost, away)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Difference, kind, text)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(SplitStats, mode, reason, code, speedup, units, samples, owed,
                                   repeated_steps, stalls, differences, unchecked, advice,
                                   seconds_alone, timed_batches, rule, doubt, has_sliced)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(RunStats, local_steps, start, phase, failure, training, started,
                                   last_applied, supplied_until, now, version, samples, split,
                                   pushes, bytes, checkpoints, model, lr, train_loss, workers,
                                   server_silence, failures, alerts, skipped, evaluations,
                                   target_reached)
}  // namespace paceline::core

namespace paceline::core::agent {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ModelSaved, is_complete)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(CannotStart, error)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(WorkerRefused, why, is_for_good)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ScriptEnded, exit_code)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(OutOfMemory, samples)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(CoordinatorStart, term, rolls_back, servers, machines, lease,
                                   has_trained, losses)

static void to_json(nlohmann::json& j, const Stats& value) { j = *value.stats; }
static void from_json(const nlohmann::json& j, Stats& value) {
  value.stats = std::make_shared<const RunStats>(j.get<RunStats>());
}
}  // namespace paceline::core::agent

namespace paceline::store {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(SavedFiles, model, problem, left_out, is_complete, elsewhere)
}  // namespace paceline::store

namespace paceline::runtime {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(HostNames, of_workers)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Job, id, secret, run, folder, link, sockets, epoch, generation,
                                   local, is_main, caches_model, workers, all_workers, hosts,
                                   is_open, start, before, frame, names)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ShowOutput, name)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ScriptProcess, pid)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(NewFrame, json)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Notice, text)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Refusal, why)

namespace {

using nlohmann::json;

std::string dump_line(const json& value) {
  return value.dump(-1, ' ', false, json::error_handler_t::replace);
}

// JSON has neither NaN nor infinity, so such a loss arrives as null.
void replace_null_with_nan(json& value) {
  if (value.is_null()) value = std::nan("");
  if (!value.is_structured()) return;
  for (json& inner : value) replace_null_with_nan(inner);
}

template <typename T>
Result<T> parse_line(std::string_view line, const JsonLimits& limits = kLocalJson) {
  const auto refuse = [](std::string_view why) {
    return fail(Code::Corruption, cat("this is no line of a run's process: ", why),
                "`paceline train` starts these programs");
  };
  auto value = parse_json<json>(line, limits);
  if (!value) return refuse(value.error().what);
  replace_null_with_nan(*value);
  try {
    return value->template get<T>();
  } catch (const json::exception& error) {
    return refuse(error.what());
  } catch (const std::out_of_range&) {
    return refuse("its kind is unknown");
  }
}

}  // namespace

std::string to_line(const Job& job) { return dump_line(job); }
std::string to_line(const Command& command) { return dump_line(command); }
std::string to_line(const Event& event) { return dump_line(event); }
Result<Job> parse_job(std::string_view line) { return parse_line<Job>(line); }
Result<Command> parse_command(std::string_view line) { return parse_line<Command>(line); }
Result<Event> parse_event(std::string_view line) { return parse_line<Event>(line); }

std::string stats_to_line(const core::RunStats& stats) { return dump_line(stats); }
Result<core::RunStats> parse_stats(std::string_view line) {
  return parse_line<core::RunStats>(line, kPeerJson);
}

}  // namespace paceline::runtime
