#pragma once

#include <string_view>

#include "paceline/base/result.h"
#include "paceline/cli/commands.h"
#include "paceline/store/run_spec.h"

namespace paceline::cli {

// The configuration as a run needs it: file and options, names of model and data looked up, path
// and samples filled in. A run that cannot work is refused here. with_data: the files of the data
// set must be there too, as far as their sizes tell.
Result<store::RunSpec> load_config(const ConfigArgs& args, bool with_data = false);
// The same of a text of ours, with the options.
Result<store::RunSpec> load_config_text(std::string_view text, const ConfigArgs& args);
// Are the files of the data set there? The error names the key.
Status check_data(const store::RunSpec& config);

}  // namespace paceline::cli
