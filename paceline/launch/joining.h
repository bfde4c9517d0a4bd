#pragma once

#include <functional>
#include <vector>

#include "paceline/launch/arguments.h"
#include "paceline/launch/hosting.h"
#include "paceline/launch/script_command.h"

// `join`, and all but the first process of a scheduler's job, enter a run in this way.
namespace paceline::launch {

struct Joining {
  // Returns the run's addresses, as far as they are known by now. Code::Cancelled ends the wait.
  std::function<Result<std::vector<net::JoinToken>>()> find;
  bool is_token_typed = false;            // Otherwise a wrong token may belong to an earlier run.
  runtime::Application application = {};  // join_run() adds the workers and the script.
};

// Waits until the run admits this machine, for cluster.join_timeout at most. Without a script the
// machine brings C++ workers.
Result<Hosting> join_run(Joining joining, const ScriptArgs& args, const Script& script,
                         const Session& session);

}  // namespace paceline::launch
