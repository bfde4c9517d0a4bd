// python/paceline/_base/watchdog.py reaches the runtime::Watchdog through these functions.

#include "paceline/runtime/watchdog.h"

#include "paceline/os/self.h"
#include "paceline/python_bridge/interface.h"

using paceline::runtime::Watchdog;

extern "C" {

// Both numbers are those of protocol::ScriptActivity::Kind.
int paceline_watchdog_mark(int kind) {
  return static_cast<int>(Watchdog::instance().mark(static_cast<Watchdog::Kind>(kind)));
}
int paceline_watchdog_stack_signal() { return paceline::os::stack_signal(); }
int paceline_watchdog_await_interrupt() { return Watchdog::instance().await_interrupt() ? 1 : 0; }
void paceline_watchdog_stacks_are_logged() { Watchdog::instance().stacks_are_logged(); }
void paceline_watchdog_release() { Watchdog::instance().release(); }

}  // extern "C"
