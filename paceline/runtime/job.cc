#include "paceline/runtime/job.h"

#include <cmath>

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

}  // namespace nlohmann

namespace paceline {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(WorkerId, value)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(NodeId, role, index)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Error, code, what, fix, where)
}  // namespace paceline

namespace paceline::core {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ProcessDied, node, exit_code, signal, cause, returns,
                                   out_of_memory)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(StopRequested, exit_code, why, drains, saves_cache,
                                   run_exit_code)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Failure, node, cause, signal, exit_code, text, at, at_step)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Alert, kind, worker, text, at)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Contribution, pushes, samples, until)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(WorkerStats, state, steps, waited, loss, compute, busy, share,
                                   applied, machine, limit)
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
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(SplitStats, mode, reason, code, speedup, is_exact, units,
                                   samples, owed)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(RunStats, policy, local_steps, local_steps_reason, start, phase,
                                   training, started, last_applied, now, version, samples, split,
                                   pushes, bytes, checkpoints, model, lr, train_loss, workers,
                                   server_silence, failures, alerts, skipped, evaluations,
                                   target_reached)
}  // namespace paceline::core

namespace paceline::store {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(SavedFiles, model, problem, left_out, is_complete, elsewhere)
}  // namespace paceline::store

namespace paceline::runtime {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Job, id, secret, folder, coordinator, epoch, proxy, token,
                                   script, term, before, rolls_back, backend, follows, link, frame)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Command, died, stop, takes_over, saves)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Event, pid, listening, proxy, backend, metrics, frame, notice,
                                   leader, saved, failed, stopped, is_replicated, asked, servers,
                                   hands_over, expelled, script_ended, out_of_memory)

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
Result<T> parse_line(std::string_view line) {
  const auto refuse = [](std::string_view why) {
    return fail(Code::Corruption, cat("this is no line of a run's process: ", why),
                "`paceline train` starts these programs");
  };
  auto value = parse_json<json>(line, kLocalJson);
  if (!value) return refuse(value.error().what);
  replace_null_with_nan(*value);
  try {
    return value->template get<T>();
  } catch (const json::exception& error) {
    return refuse(error.what());
  }
}

}  // namespace

std::string to_line(const Job& job) { return dump_line(job); }
std::string to_line(const Command& command) { return dump_line(command); }
std::string to_line(const Event& event) { return dump_line(event); }
Result<Job> parse_job(std::string_view line) { return parse_line<Job>(line); }
Result<Command> parse_command(std::string_view line) { return parse_line<Command>(line); }
Result<Event> parse_event(std::string_view line) { return parse_line<Event>(line); }

}  // namespace paceline::runtime
