#pragma once

#include <optional>
#include <string>

#include "paceline/cli/commands.h"
#include "paceline/runtime/client/control.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {

// Parses ADDRESS:PORT/TOKEN. It reads standard input for "-", and PACELINE_JOIN for an empty word.
// Both keep the token out of the list of processes.
Result<net::JoinToken> read_token(const std::string& word);

// A command names a run by its folder on this machine, or by a token.
class NamedRun {
 public:
  // Without args.run it takes PACELINE_JOIN, or else the latest run.
  static Result<NamedRun> find(const StatusArgs& args);

  const std::optional<store::RunFolder>& folder() const { return folder_; }
  bool has_summary() const;
  // Reads a folder's token anew, because `paceline remove` changes it. It returns NotFound if that
  // run is over.
  Result<net::JoinToken> token() const;

 private:
  std::optional<store::RunFolder> folder_;
  net::JoinToken token_;
};

// Looks for the owner's key in --key, in PACELINE_OWNER_KEY, and then in the run's folder.
Result<net::Identity> find_owner_key(const OwnerArgs& args, const NamedRun& run);

}  // namespace paceline::cli
