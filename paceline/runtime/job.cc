#include "paceline/runtime/job.h"

#include <cmath>

#include <nlohmann/json.hpp>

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
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ProcessDied, node, exit_code, signal, cause, returns)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(StopRequested, exit_code, why, drains, keeps, run_exit_code)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Failure, node, cause, signal, exit_code, text, at, at_step)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(WorkerStats, state, steps, waited, loss, compute, busy)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Skipped, begin, count, worker, step, why)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(EvaluationStats, at, version, samples, accuracy, loss)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(TrainedAgain, worker, coordinator, server)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(RunStats, phase, training, started, last_applied, now, version,
                                   samples, samples_budget, lr, train_loss, workers, staleness,
                                   clock_gap_max, applied, dropped, repeated, failed, cancelled,
                                   samples_before, samples_leased, again, checkpoints, barriers,
                                   leases_lost, policy, local_steps, local_steps_reason, start,
                                   parameter_count, pushed_bytes, pulled_bytes, failures, skipped,
                                   server_silence, samples_skipped, evaluations, target_reached,
                                   param_sha256, saved)
}  // namespace paceline::core

namespace paceline::store {
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(SavedFiles, model, problem, left_out, is_complete)
}  // namespace paceline::store

namespace paceline::runtime {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Job, id, secret, folder, coordinator, epoch, gate, token, script,
                                   term, before, rolls_back, follows)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Command, died, stop, takes_over, saves)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Event, listening, gate, metrics, notice, leader, kept, failed,
                                   stopped, is_replicated, asked, servers, hands_over, script_ended)

namespace {

using nlohmann::json;

std::string dump(const json& value) {
  return value.dump(-1, ' ', false, json::error_handler_t::replace);
}

template <typename T>
Result<T> parse(std::string_view line) {
  // JSON has no NaN and no infinity, so such a loss arrives as null.
  const auto numbers = [](int, json::parse_event_t, json& value) {
    if (value.is_null()) value = std::nan("");
    return true;
  };
  try {
    const json value = json::parse(line, numbers);
    return value.get<T>();
  } catch (const json::exception& error) {
    return fail(Code::Corruption, cat("this is no line of a run's process: ", error.what()),
                "`paceline train` starts these programs");
  }
}

}  // namespace

std::string to_line(const Job& job) { return dump(job); }
std::string to_line(const Command& command) { return dump(command); }
std::string to_line(const Event& event) { return dump(event); }
Result<Job> parse_job(std::string_view line) { return parse<Job>(line); }
Result<Command> parse_command(std::string_view line) { return parse<Command>(line); }
Result<Event> parse_event(std::string_view line) { return parse<Event>(line); }

}  // namespace paceline::runtime
