#include "paceline/python_bridge/interface.h"

#include <string>
#include <type_traits>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/python_bridge/lockstep.h"
#include "paceline/python_bridge/policy.h"
#include "paceline/python_bridge/records.h"
#include "paceline/python_bridge/state_buffer.h"

namespace paceline::script {
namespace {

using nlohmann::json;

// The names are the keys of C_TYPES in python/paceline/_base/environment.py. Any other pointer is
// a plain address, such as that of a tensor.
template <typename T>
constexpr const char* type_name() {
  if (std::is_void_v<T>) return "void";
  if (std::is_same_v<T, int>) return "int";
  if (std::is_same_v<T, std::uint32_t>) return "uint32";
  if (std::is_same_v<T, std::uint64_t>) return "uint64";
  if (std::is_same_v<T, float>) return "float";
  if (std::is_same_v<T, double>) return "double";
  if (std::is_same_v<T, char*> || std::is_same_v<T, const char*>) return "char*";
  if (std::is_same_v<T, int*>) return "int*";
  if (std::is_same_v<T, std::uint64_t*>) return "uint64*";
  if (std::is_same_v<T, double*>) return "double*";
  return std::is_pointer_v<T> ? "void*" : "unsupported";
}

template <typename Returned, typename... Arguments>
void describe(json& functions, const char* name, Returned (*)(Arguments...)) {
  functions[name]["result"] = type_name<Returned>();
  functions[name]["arguments"] = std::vector<std::string>{std::string(type_name<Arguments>())...};
}

json functions() {
  json all;
#define PACELINE_FUNCTION(name) describe(all, #name, name)
  PACELINE_FUNCTION(paceline_lockstep_join);
  PACELINE_FUNCTION(paceline_lockstep_vector);
  PACELINE_FUNCTION(paceline_lockstep_discard_vector);
  PACELINE_FUNCTION(paceline_lockstep_next);
  PACELINE_FUNCTION(paceline_lockstep_flush);
  PACELINE_FUNCTION(paceline_lockstep_linger);
  PACELINE_FUNCTION(paceline_lockstep_finish);
  PACELINE_FUNCTION(paceline_lockstep_done);
  PACELINE_FUNCTION(paceline_lockstep_begin_task);
  PACELINE_FUNCTION(paceline_lockstep_read_term);
  PACELINE_FUNCTION(paceline_lockstep_write_change);
  PACELINE_FUNCTION(paceline_lockstep_end_task);
  PACELINE_FUNCTION(paceline_lockstep_base_role);
  PACELINE_FUNCTION(paceline_lockstep_assignment);
  PACELINE_FUNCTION(paceline_lockstep_restoring);
  PACELINE_FUNCTION(paceline_lockstep_share_decisions);
  PACELINE_FUNCTION(paceline_lockstep_take_decisions);
  PACELINE_FUNCTION(paceline_lockstep_send_evaluation);
  PACELINE_FUNCTION(paceline_lockstep_take_evaluation);
  PACELINE_FUNCTION(paceline_lockstep_count_saved);
  PACELINE_FUNCTION(paceline_lockstep_costs);
  PACELINE_FUNCTION(paceline_lockstep_ready);
  PACELINE_FUNCTION(paceline_lockstep_set_precision);
  PACELINE_FUNCTION(paceline_lockstep_lend);
  PACELINE_FUNCTION(paceline_lockstep_read_mean);
  PACELINE_FUNCTION(paceline_lockstep_end_step);
  PACELINE_FUNCTION(paceline_lockstep_abort_step);
  PACELINE_FUNCTION(paceline_lockstep_pin_step);
  PACELINE_FUNCTION(paceline_lockstep_count_overhead);
  PACELINE_FUNCTION(paceline_lockstep_end_lap);
  PACELINE_FUNCTION(paceline_lockstep_finding);
  PACELINE_FUNCTION(paceline_lockstep_projection);
  PACELINE_FUNCTION(paceline_lockstep_calibrated);
  PACELINE_FUNCTION(paceline_lockstep_vote);
  PACELINE_FUNCTION(paceline_lockstep_tally);
  PACELINE_FUNCTION(paceline_lockstep_may_apply);
  PACELINE_FUNCTION(paceline_lockstep_has_outcome);
  PACELINE_FUNCTION(paceline_lockstep_await_mean);
  PACELINE_FUNCTION(paceline_lockstep_begin_collective);
  PACELINE_FUNCTION(paceline_lockstep_offer);
  PACELINE_FUNCTION(paceline_lockstep_gathered);
  PACELINE_FUNCTION(paceline_lockstep_group);
  PACELINE_FUNCTION(paceline_lockstep_group_store);
  PACELINE_FUNCTION(paceline_lockstep_group_failed);
  PACELINE_FUNCTION(paceline_lockstep_group_formed);
  PACELINE_FUNCTION(paceline_lockstep_drain);
  PACELINE_FUNCTION(paceline_lockstep_ending);
  PACELINE_FUNCTION(paceline_lockstep_leave);
  PACELINE_FUNCTION(paceline_policy_join);
  PACELINE_FUNCTION(paceline_policy_next);
  PACELINE_FUNCTION(paceline_policy_upcoming);
  PACELINE_FUNCTION(paceline_policy_read);
  PACELINE_FUNCTION(paceline_policy_write);
  PACELINE_FUNCTION(paceline_policy_announce);
  PACELINE_FUNCTION(paceline_policy_end_step);
  PACELINE_FUNCTION(paceline_policy_timing);
  PACELINE_FUNCTION(paceline_policy_report);
  PACELINE_FUNCTION(paceline_policy_finish);
  PACELINE_FUNCTION(paceline_policy_views);
  PACELINE_FUNCTION(paceline_policy_done);
  PACELINE_FUNCTION(paceline_policy_start);
  PACELINE_FUNCTION(paceline_policy_report_unchecked);
  PACELINE_FUNCTION(paceline_policy_give_state);
  PACELINE_FUNCTION(paceline_policy_first_state);
  PACELINE_FUNCTION(paceline_policy_fetch_optimizer);
  PACELINE_FUNCTION(paceline_policy_optimizer);
  PACELINE_FUNCTION(paceline_policy_drain);
  PACELINE_FUNCTION(paceline_policy_ending);
  PACELINE_FUNCTION(paceline_policy_leave);
  PACELINE_FUNCTION(paceline_state_buffer_create);
  PACELINE_FUNCTION(paceline_state_buffer_append);
  PACELINE_FUNCTION(paceline_state_buffer_size);
  PACELINE_FUNCTION(paceline_state_buffer_read);
  PACELINE_FUNCTION(paceline_state_buffer_free);
  PACELINE_FUNCTION(paceline_interface);
  PACELINE_FUNCTION(paceline_out_of_memory);
  PACELINE_FUNCTION(paceline_device_failed);
  PACELINE_FUNCTION(paceline_refuse);
  PACELINE_FUNCTION(paceline_is_main);
  PACELINE_FUNCTION(paceline_status);
  PACELINE_FUNCTION(paceline_sparse_merge);
  PACELINE_FUNCTION(paceline_telemetry_add);
  PACELINE_FUNCTION(paceline_telemetry_describe);
  PACELINE_FUNCTION(paceline_telemetry_flush);
  PACELINE_FUNCTION(paceline_watchdog_mark);
  PACELINE_FUNCTION(paceline_watchdog_stack_signal);
  PACELINE_FUNCTION(paceline_watchdog_await_interrupt);
  PACELINE_FUNCTION(paceline_watchdog_stacks_are_logged);
  PACELINE_FUNCTION(paceline_watchdog_release);
#undef PACELINE_FUNCTION
  return all;
}

// Returns an example of each struct in records.h, under the name of its Python class.
json records() {
  json all;
  all["Audit"] = protocol::Audit{};
  all["Auditing"] = protocol::Auditing{};
  all["AuditTask"] = protocol::Audit::Task{};
  all["Invitation"] = protocol::invitation_of({}, {}, false);
  all["PartRule"] = protocol::PartRule{};
  all["Phase"] = protocol::ScriptPhase{};
  all["Placement"] = protocol::Placement{};
  all["Projection"] = protocol::Projection{};
  all["ProjectionEntry"] = protocol::Projection::Entry{};
  all["Tally"] = protocol::Tally{};
  all["Vote"] = protocol::Vote{};
  return all;
}

// Describes the structs that Python writes in memory.
json layouts() {
  using compression::sparse::Run;
  using compression::sparse::Term;
  json all;
#define PACELINE_FIELD(Type, name)              \
  all[#Type]["fields"][#name] = {               \
    {"offset", offsetof(Type, name)},           \
    {"type", type_name<decltype(Type::name)>()} \
  }
  all["Run"]["size"] = sizeof(Run);
  PACELINE_FIELD(Run, weights);
  PACELINE_FIELD(Run, count);
  PACELINE_FIELD(Run, dropped_bits);
  all["Term"]["size"] = sizeof(Term);
  PACELINE_FIELD(Term, blocks);
  PACELINE_FIELD(Term, groups);
  PACELINE_FIELD(Term, to_base);
  PACELINE_FIELD(Term, to_weights);
#undef PACELINE_FIELD
  return all;
}

}  // namespace
}  // namespace paceline::script

const char* paceline_interface() {
  namespace script = paceline::script;
  static const std::string kText = nlohmann::json{
      {"functions", script::functions()},
      {"records", script::records()},
      {"layouts", script::layouts()}}.dump();
  return kText.c_str();
}
