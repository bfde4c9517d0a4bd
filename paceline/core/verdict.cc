#include "paceline/core/verdict.h"

#include <algorithm>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::core {
namespace {

constexpr const char* kUnknownHistory = "the checkpoint does not say how it was trained";

// The verdict has one reason of each kind, which names all such edits.
void add_edits(const RunStats& stats, const char* kind, std::vector<Difference>& reasons) {
  std::vector<std::string> texts;
  for (const Difference& edit : stats.edits) {
    if (edit.kind == kind) texts.push_back(edit.text);
  }
  if (!texts.empty()) add_reason(reasons, {kind, join(texts, "; ")});
}

std::vector<Difference> differences_of(const RunStats& stats) {
  std::vector<Difference> all =
      stats.lockstep ? stats.lockstep->differences : stats.pushes.differences;
  if (stats.samples.skipped > 0) add_reason(all, {"skipped", "the run has skipped batches"});
  add_edits(stats, kEdit, all);
  // The roles compare positions in the data. They do not see a machine that has trained with other
  // data or code, or with weights that had drifted.
  for (const Alert& alert : stats.alerts) {
    const std::uint32_t rank = alert.worker.value;
    if (rank >= stats.workers.size() || stats.workers[rank].applied.samples == 0) continue;
    const std::string name = core::name_of(stats, alert.worker);
    if (alert.kind == AlertKind::Difference) {
      add_reason(
          all,
          {"machine", cat(name, " has trained with other data, frozen weights, code or versions")});
    } else if (alert.kind == AlertKind::Drift) {
      add_reason(all, {"drift", cat(name, " has trained with weights that had drifted")});
    }
  }
  return all;
}

std::vector<Difference> unchecked_of(const LockstepStats& lockstep) {
  using enum protocol::AuditResult;
  std::vector<Difference> all = lockstep.unchecked;
  const AuditStats& audits = lockstep.audits;
  if (!audits.shared && !lockstep.has_sliced) return all;
  if (!audits.warning.empty()) add_reason(all, {"slicing", audits.warning});
  if (lockstep.rule.audit_result <= Undecided)
    add_reason(all,
               {"slicing", "no audit has shown that the parts of a batch add up to the whole"});
  return all;
}

nlohmann::json reasons_json(const std::vector<Difference>& reasons) {
  nlohmann::json texts = nlohmann::json::object();
  for (const Difference& reason : reasons) texts[reason.kind] = reason.text;
  texts.erase("divergence");  // The weights of a checkpoint are finite.
  for (const char* kind : {kEdit, kUncheckedEdit}) texts.erase(kind);  // See Checkpoint::edits.
  return texts;
}

bool read_reasons(const nlohmann::json& start, const char* key, std::vector<Difference>& reasons) {
  if (!start.contains(key) || !start[key].is_object()) return false;
  for (const auto& item : start[key].items()) {
    if (!item.value().is_string()) return false;
    add_reason(reasons, {item.key(), item.value().get<std::string>()});
  }
  return true;
}

// Older checkpoints of the parameter server have no reasons. Nor has the checkpoint of a lockstep
// worker that has lost its coordinator.
void inherit(const Checkpoint& checkpoint, std::vector<Difference>& differences,
             std::vector<Difference>& unchecked) {
  const nlohmann::json start = parse_json_or_null(checkpoint.start, kLocalJson);
  if (!read_reasons(start, "differences", differences) ||
      !read_reasons(start, "unchecked", unchecked)) {
    add_reason(unchecked, {"checkpoint", kUnknownHistory});
  }
}

}  // namespace

Assessment assess(const RunStats& stats) {
  using enum Assessment::Verdict;
  Assessment found{.differences = differences_of(stats)};
  if (stats.lockstep) {
    found.unchecked = unchecked_of(*stats.lockstep);
  } else if (!stats.model.optimizer_problem.empty() &&
             std::ranges::all_of(found.differences, is_statistical)) {
    found.unchecked.push_back({"optimizer_state", stats.model.optimizer_problem});
  }
  // A script reports by itself that it has trained a part without a passed audit.
  for (const Difference& reason : stats.pushes.unchecked) add_reason(found.unchecked, reason);
  add_edits(stats, kUncheckedEdit, found.unchecked);
  if (stats.samples.applied <= stats.samples.before) {
    found.verdict.reset();
  } else if (!std::ranges::all_of(found.differences, is_statistical)) {
    found.verdict = Different;
  } else if (found.unchecked.empty()) {
    found.verdict = found.differences.empty() ? Same : Similar;
  }
  return found;
}

std::string_view to_string(Assessment::Verdict verdict) {
  constexpr std::string_view kNames[] = {"unchecked", "same", "similar", "different"};
  return kNames[static_cast<std::size_t>(verdict)];
}

void record_reasons(const RunStats& stats, Checkpoint& checkpoint) {
  const Assessment found = assess(stats);
  checkpoint.edits = stats.edits;
  nlohmann::json start = parse_json_or_null(checkpoint.start, kLocalJson);
  if (!start.is_object()) return;  // A C++ model has no script, and so no verdict.
  start["differences"] = reasons_json(found.differences);
  start["unchecked"] = reasons_json(found.unchecked);
  checkpoint.start = start.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

void inherit_reasons(const Checkpoint& checkpoint, LockstepStats& lockstep) {
  inherit(checkpoint, lockstep.differences, lockstep.unchecked);
}

void inherit_reasons(const Checkpoint& checkpoint, PushStats& pushes) {
  inherit(checkpoint, pushes.differences, pushes.unchecked);
}

std::string without_reasons(const std::string& start) {
  nlohmann::json parsed = parse_json_or_null(start, kLocalJson);
  if (!parsed.is_object() || parsed.erase("differences") + parsed.erase("unchecked") == 0)
    return start;
  return parsed.dump();
}

}  // namespace paceline::core
