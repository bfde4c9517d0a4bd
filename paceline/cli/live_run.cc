#include "paceline/cli/live_run.h"

#include <filesystem>
#include <iostream>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cli/result_folders.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/resuming.h"

namespace paceline::cli {

Result<net::JoinToken> read_token(const std::string& word) {
  std::string text = word.empty() ? launch::variable(launch::kJoinVariable) : word;
  if (text == "-") std::getline(std::cin, text);
  auto key = net::parse_join_token(trim(text));
  if (!key && word.empty()) key.error().where = launch::kJoinVariable;
  return key;
}

Result<NamedRun> NamedRun::find(const StatusArgs& args) {
  NamedRun run;
  const bool is_token = args.run.empty() ? !launch::variable(launch::kJoinVariable).empty()
                                         : args.run == "-" || net::parse_join_token(args.run);
  if (is_token) {
    auto token = read_token(args.run);
    if (!token) return fail(token.error());
    run.token_ = std::move(*token);
    return run;
  }
  auto folder = store::find_run(args.dir, args.run.empty() ? "latest" : args.run);
  if (!folder) return fail(folder.error());
  const store::RunFolder results = ResultFolders(folder->path.parent_path()).of(*folder);
  const monitoring::Json map = launch::read_last_map(results);
  run.folder_ = monitoring::field(map, "has_ended") == true ? results : *folder;
  return run;
}

bool NamedRun::has_summary() const {
  std::error_code error;
  return folder_ && std::filesystem::exists(folder_->summary(), error);
}

Result<net::JoinToken> NamedRun::token() const {
  return folder_ ? runtime::read_join_token(*folder_) : token_;
}

Result<net::Identity> find_owner_key(const OwnerArgs& args, const NamedRun& run) {
  if (!args.key.empty()) return runtime::read_owner_key(args.key);
  if (const std::string given = launch::variable(launch::kOwnerKeyVariable); !given.empty()) {
    if (auto key = net::Identity::parse(trim(given))) return key;
    return invalid("invalid owner's key", "set it to the content of the file owner.key",
                   launch::kOwnerKeyVariable);
  }
  // A run at an address refuses the latest run's key, unless it is that run.
  const auto folder = run.folder() ? *run.folder() : store::find_run(args.dir, "latest");
  std::error_code error;
  // On a shared disk, `latest` may be the folder of a later leader.
  std::vector<store::RunFolder> places;
  if (folder) places = store::folders_of_run(*folder).value_or(std::vector{*folder});
  for (const store::RunFolder& place : places) {
    const auto file = runtime::owner_key_file(place);
    if (std::filesystem::exists(file, error)) return runtime::read_owner_key(file);
  }
  return fail(Code::Refused, "only the run's owner may do this, and this machine has no owner.key",
              cat("copy that file from the run's folder on the first machine, and add --key FILE, "
                  "or set ",
                  launch::kOwnerKeyVariable, " to its content"));
}

}  // namespace paceline::cli
