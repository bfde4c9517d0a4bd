#include "paceline/lab/replay.h"

#include "paceline/algo/sync/registry.h"
#include "paceline/lab/decision_reader.h"

namespace paceline::lab {

Result<Replayed> replay(std::istream& decisions, const std::string& spec,
                        const std::string& where) {
  auto policy = sync::make_policy(spec);
  if (!policy) return fail(policy.error());
  return replay(decisions, **policy, where);
}

Result<Replayed> replay(std::istream& decisions, sync::SyncPolicy& policy,
                        const std::string& where) {
  Replayed replayed;
  Version version = 0;
  DecisionReader reader(decisions, where);
  while (true) {
    auto next = reader.next();
    if (!next) return fail(next.error());
    if (!*next) return replayed;
    ++replayed.decisions;
    core::ps::DecisionLine line = **next;
    line.decision = policy.step(line.event);
    version += line.decision.apply.size();
    line.version = version;
    if (line == **next || replayed.difference != 0) continue;
    replayed.difference = reader.number();
    replayed.recorded = reader.text();
    replayed.decided = to_json(line);
  }
}

}  // namespace paceline::lab
