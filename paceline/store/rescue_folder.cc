#include "paceline/store/rescue_folder.h"

#include <algorithm>
#include <cstdlib>
#include <initializer_list>
#include <string>

#include "paceline/base/text.h"
#include "paceline/os/secret_file.h"

namespace paceline::store {
namespace {

std::string rescue_prefix(const RunFolder& run) { return cat("paceline-", run.name(), "-"); }

// Other users can write to /tmp, and runs that begin in the same second may have the same name.
bool is_rescue_of(const RunFolder& found, const RunFolder& host) {
  if (!found.name().starts_with(rescue_prefix(host))) return false;
  const bool is_own = os::read_secret(found.config()).has_value();
  if (!is_own) return false;
  const auto rescued = read_run_spec(found.config()).map(to_toml);
  const auto original = read_run_spec(host.config()).map(to_toml);
  return rescued && original && *rescued == *original;
}

}  // namespace

std::vector<std::filesystem::path> rescue_places() {
  std::vector<std::filesystem::path> places;
  for (const char* const name : std::initializer_list<const char*>{
           ".", std::getenv("HOME"), std::getenv("TMPDIR"), "/var/tmp", "/tmp"}) {
    if (name == nullptr) continue;
    std::error_code error;
    const std::filesystem::path place = std::filesystem::canonical(name, error);
    if (!error && std::ranges::count(places, place) == 0) places.push_back(place);
  }
  return places;
}

Result<RunFolder> make_rescue_folder(const std::filesystem::path& place, const RunFolder& run) {
  std::string name = place / cat(rescue_prefix(run), "XXXXXX");
  if (mkdtemp(name.data()) != nullptr) return RunFolder{name};
  return fail(Code::Refused, "no folder can be made here", {}, place.string());
}

std::vector<RunFolder> with_rescue_folders(std::vector<RunFolder> hosts,
                                           std::span<const std::filesystem::path> places) {
  std::vector<RunFolder> rescues;
  for (const std::filesystem::path& place : places) {
    for (const auto& path : list_folder(place).value_or(std::vector<std::filesystem::path>{})) {
      const RunFolder found{path};
      const auto has_made_it = [&](const RunFolder& host) { return is_rescue_of(found, host); };
      if (std::ranges::any_of(hosts, has_made_it)) rescues.push_back(found);
    }
  }
  hosts.insert(hosts.end(), rescues.begin(), rescues.end());
  return hosts;
}

}  // namespace paceline::store
