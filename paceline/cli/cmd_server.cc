#include "paceline/cli/commands.h"
#include "paceline/runtime/role_process.h"

namespace paceline::cli {

int cmd_server(const RoleArgs& args) { return runtime::run_server(args.folder, args.index); }
int cmd_replica(const RoleArgs& args) { return runtime::run_replica(args.folder, args.index); }

}  // namespace paceline::cli
