#pragma once

#include <functional>
#include <string>

#include "paceline/core/topic.h"
#include "paceline/monitoring/report/json_field.h"

// `run`, `join` and `train` show their run on standard error. A terminal gets a live block below
// all other output. Files, pipes and notebooks get a plain line now and then.
//
// Only the supervisor process writes to the terminal. The agent and the script write to a
// pseudo-terminal, which the supervisor relays, so their output cannot interleave with the block.
namespace paceline::launch {

// Works like os::supervised(), and lets the supervisor draw the block.
int supervised_with_terminal(const std::function<int(int supervisor)>& run);

// Any thread of run() may call the following functions.

// Prints "paceline: TEXT" as a line that stays.
void notify(const std::string& text);
// Prints "paceline: warning: TEXT".
void warn(const std::string& text);
// Like notify(), but prints nothing if an alert has already reported the topic.
void notify_about(const std::string& text, core::Topic topic);
// Shows the status of a frame, and prints its new alerts.
void show_status(const monitoring::Json& status);
// Adds the address of the run's dashboard to the block.
void show_dashboard(const std::string& address);

}  // namespace paceline::launch
