// audit_judge BATCH LEAST: plans and judges the audits of two workers, for audit_trial.py.
// It prints a task, and reads its sketch. After each audit it prints the result. All lines are
// JSON.
#include <iostream>

#include <nlohmann/json.hpp>

#include "paceline/audit/judge.h"

namespace paceline::audit {
namespace {

using nlohmann::json;

// Returns false at the end of the input.
bool read_sketches(AuditAttempt& attempt) {
  for (const auto& [worker, order] : attempt.next_orders()) {
    for (const auto& [index, range, swaps, dither] : order.tasks) {
      const json task = {index, range.begin, range.begin + range.count, swaps, dither};
      std::cout << json{{"attempt", order.number}, {"worker", worker.value}, {"task", task}}
                << '\n';
      std::string line;
      if (!std::getline(std::cin, line)) return false;
      const json fields = json::parse(line);
      protocol::Sketch sketch{.audit = order.number,
                              .task = index,
                              .tolerance = fields["tolerance"],
                              .roundoff = fields["roundoff"],
                              .shapes = fields["shapes"]};
      for (const json& entry : fields["entries"])
        sketch.entries.push_back({entry[0], entry[1], entry[2]});
      attempt.take(worker, sketch);
    }
  }
  return true;
}

bool audit(const sync::Batching& batch, std::uint64_t& attempts) {
  using enum AuditDecision::Next;
  const protocol::Enroll script{.global_batch = batch.samples};
  const core::LockstepStats stats;
  AuditJudge judge(script, stats, {});
  const AuditTeam team{WorkerId{0}, {{WorkerId{1}, 1}}, batch.samples, batch, true};
  AuditAttempt attempt(++attempts, team, false);
  while (read_sketches(attempt)) {
    const AuditDecision decision = judge.judge(attempt, 0, false).value();
    if (decision.next == Control) attempt.add_controls();
    if (decision.next == Extend) attempt.extend();
    if (decision.next == Enlarge) attempt.enlarge();
    if (decision.next == Retry) attempt = {++attempts, team, judge.wants_large_parts()};
    if (decision.next != End) continue;
    json findings = json::array();
    for (const protocol::Finding& finding : decision.findings)
      findings.push_back({finding.effect, finding.kind});
    std::cout << json{{"result", decision.audit_result},
                      {"limit", decision.limit},
                      {"findings", findings}}
              << '\n';
    return true;
  }
  return false;
}

}  // namespace
}  // namespace paceline::audit

int main(int count, char** words) {
  if (count != 3) return 2;
  const paceline::sync::Batching batch{
      .samples = std::stoull(words[1]), .min_part = std::stoull(words[2]), .prefers_pairs = true};
  std::uint64_t attempts = 0;
  while (paceline::audit::audit(batch, attempts)) {
  }
}
