// `paceline demo` replaces this process with python/paceline/_demo/__main__.py.

#include "paceline/cli/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/python.h"
#include "paceline/report/json_field.h"

namespace paceline::cli {

int cmd_demo(const DemoArgs& args) {
  const report::Json request{{"data", args.data},
                             {"images", args.images},
                             {"epochs", args.epochs},
                             {"step_floor_ms", args.step_floor_ms},
                             {"as_json", args.json}};
  return launch::report_error(launch::exec_module("paceline._demo", {report::json_line(request)}),
                              args.json);
}

}  // namespace paceline::cli
