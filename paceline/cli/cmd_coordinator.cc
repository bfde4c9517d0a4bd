#include "paceline/cli/commands.h"
#include "paceline/runtime/role_process.h"

namespace paceline::cli {

int cmd_coordinator(const RoleArgs& args) { return runtime::run_coordinator(args.folder); }

}  // namespace paceline::cli
