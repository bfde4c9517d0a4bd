#pragma once

#include <string>
#include <vector>

#include "paceline/store/run_folder.h"

// Each worker runs the whole script, and so each may save a model. Only the main worker's files are
// the result. Another worker must be able to read what it has saved, and may be killed before it
// can clean up. So the workers only note their files (python/paceline/_base/saved_files.py), and
// the host acts when they have all ended.
namespace paceline::launch {

// Renames each file that a user could mistake for the result, as from best.pt to best.pt.worker1:
//   - the worker had old weights when it saved the file, or
//   - the main worker has saved a file of that name in another folder.
// Returns lines for the user. They advise --main-first unless the run has it.
std::vector<std::string> set_aside_copies(const store::RunFolder& run, bool has_main_first);

// Names the newest files and folders that the main script has saved on this machine. The text is
// empty if the run knows of none.
std::string main_files_text(const store::RunFolder& run);

}  // namespace paceline::launch
