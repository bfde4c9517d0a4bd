#pragma once

#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/launch/arguments.h"
#include "paceline/store/run_spec.h"

namespace paceline::launch {

// These functions make every RunSpec of the command line. Each one applies the options in `args`,
// looks up the model and the data set, fills in the data's path and the budget, and refuses a run
// that cannot work.

// Whether other machines may bring more workers than the spec names.
enum class Workers : bool { Fixed, MayGrow };

// Begins with the file args.config. Without a file it begins with the run that args.resume names,
// or else with the defaults. It prepares the user's own files, so bad data is an error before the
// run starts. If `with_data` is set, the files of the data set must exist and have the right sizes.
Result<store::RunSpec> load_config(const ConfigArgs& args, bool with_data = false,
                                   Workers workers = Workers::Fixed);
// Begins with TOML text.
Result<store::RunSpec> load_config_text(std::string_view text, const ConfigArgs& args);
// Begins with a spec. `more` overrides it before the options in `args` do. The workers may grow.
Result<store::RunSpec> apply_options(store::RunSpec spec, const ConfigArgs& args,
                                     std::vector<store::Override> more = {});

// Returns the key of a data path that the spec has and `args` do not name, or an empty text.
std::string_view unnamed_data_key(const store::RunSpec& spec, const ConfigArgs& args);
// Checks that the files of a built-in data set exist.
Status check_data(const store::RunSpec& config);

// Removes what would let another's spec choose what this machine runs, reads or writes.
void drop_programs_and_paths(store::RunSpec& spec);

// Returns a C++ worker program and its arguments, or nothing for a built-in model.
std::vector<std::string> program_with_arguments(const store::RunSpec& spec);
std::string program_words(const store::RunSpec& spec);  // The same, quoted for a shell.
// Returns "--data PATH -- PROGRAM ARGS", as far as a join or a resume of a C++ model must name
// them.
std::string input_words(const store::RunSpec& spec);

// Says whether the command line sets this key.
bool names_key(const ConfigArgs& args, std::string_view key);
// Returns the default spec with what --set says about `key`. It ignores a wrong value.
store::RunSpec with_own_setting(const ConfigArgs& args, std::string_view key);
// Returns run.dir as --set gives it.
std::string runs_folder(const ConfigArgs& args, std::string otherwise = store::RunSpec{}.run.dir);
// Reads args.config alone. It ignores the budget, which may come from an option or from the data.
Result<store::RunSpec> written_spec(const ConfigArgs& args);
// Reads the whole spec of the run that args.resume names. Its run.resume is the folder with the
// newest checkpoint, whichever host of that run has written it. The folder may be foreign, so the
// spec has no program and no path of it.
Result<store::RunSpec> resumed_spec(const ConfigArgs& args);

}  // namespace paceline::launch
