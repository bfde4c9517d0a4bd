#pragma once

#include <cmath>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/protocol/messages.h"

// The structs that pass between C++ and Python as JSON objects. A reader throws if a key is
// missing. The structured bindings stop the build when a struct gets a field that this file does
// not name.
namespace paceline::protocol {

#define PACELINE_RECORD(Type, ...)                       \
  NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Type, __VA_ARGS__)  \
  inline void names_all_fields(const Type& record) {     \
    [[maybe_unused]] const auto& [__VA_ARGS__] = record; \
  }

PACELINE_RECORD(Range, begin, count)
PACELINE_RECORD(ScriptPhase, training, growth, first_step, step, epoch, lingers)
PACELINE_RECORD(Auditing, is_possible, can_add_dry_runs, may_count, cuts_batches,
                has_private_samples)
PACELINE_RECORD(Placement, cluster, machine, backend, device)
PACELINE_RECORD(PartRule, multiple, audit_result, exchanges_each_batch, min_part)

// Python's Vote has the fields of Skips among its own.
void visit_vote(auto& vote, const auto& visit) {
  auto& [skips, vetoes_repeat, needs_resend, certainty, seeds, scheduler_source, scheduler_value] =
      vote;
  auto& [backward, update, earlier] = skips;
  visit("skips_backward", backward);
  visit("skips_update", update);
  visit("earlier_skips", earlier);
  visit("vetoes_repeat", vetoes_repeat);
  visit("needs_resend", needs_resend);
  visit("certainty", certainty);
  visit("seeds", seeds);
  visit("scheduler_source", scheduler_source);
  visit("scheduler_value", scheduler_value);
}

inline void to_json(nlohmann::json& object, const Vote& vote) {
  visit_vote(vote, [&](const char* name, const auto& field) { object[name] = field; });
}

inline void from_json(const nlohmann::json& object, Vote& vote) {
  visit_vote(vote, [&](const char* name, auto& field) { object.at(name).get_to(field); });
}

PACELINE_RECORD(Tally, result, skips_differ)

inline void to_json(nlohmann::json& object, const Projection::Entry& entry) {
  const auto& [weight, gradient, buffers] = entry;
  object = {{"weight", weight}, {"gradient", gradient}, {"buffers", buffers}};
}

// JSON has no NaN, so null stands for a number that is not finite.
inline void from_json(const nlohmann::json& object, Projection::Entry& entry) {
  const auto floats = [&](const char* name) {
    std::vector<float> found;
    for (const nlohmann::json& number : object.at(name))
      found.push_back(number.is_null() ? NAN : number.get<float>());
    return found;
  };
  entry = {object.at("weight"), floats("gradient"), floats("buffers")};
}

PACELINE_RECORD(Projection, audit, task, entries, tolerance, draws, nanoseconds, roundoff, shapes)

#undef PACELINE_RECORD

inline void to_json(nlohmann::json& object, const Audit::Task& task) {
  const auto& [index, range, swaps, dither] = task;
  object = {{"number", index},
            {"begin", range.begin},
            {"end", range.begin + range.count},
            {"swaps", swaps},
            {"dither", dither}};
}

inline void to_json(nlohmann::json& object, const Audit& audit) {
  const auto& [number, tasks] = audit;
  object = {{"number", number}, {"tasks", tasks}};
}

// Python's Invitation also has the address of its group's store, once that has arrived.
inline nlohmann::json invitation_of(const Invitation& group, const GroupStore& store,
                                    bool may_spread) {
  const auto& [id, rank, size, backend, is_local] = group;
  const auto [store_id, hosts, port] = store.id == id ? store : GroupStore{};
  return {{"id", id},
          {"rank", rank},
          {"size", size},
          {"backend", backend},
          {"is_local", is_local},
          {"hosts", hosts},
          {"port", port},
          {"may_spread", may_spread}};
}

}  // namespace paceline::protocol
