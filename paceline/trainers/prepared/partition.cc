#include "paceline/trainers/prepared/partition.h"

#include <cerrno>
#include <cstring>
#include <set>

#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/prepared/conversion.h"

namespace paceline::trainers {
namespace {

namespace fs = std::filesystem;

// This file marks a folder as Paceline's own draft, and its writer locks it. The draft lies in the
// folder itself, which may be a disk's mount point.
fs::path draft_mark(const fs::path& folder) { return folder / ".paceline-incomplete"; }

Status check_partitioning(const store::RunSpec::Data& data, const Partitioning& partitioning) {
  if (partitioning.partitions() == 0 || partitioning.partitions() > kMaxPartitions) {
    return invalid(
        cat("expected 1 to ", kMaxPartitions, " partitions, got ", partitioning.partitions()),
        "choose a number in that range with --partitions",
        partitioning.shuffled ? "--partitions" : "--by-file");
  }
  if (partitioning.files.size() > 1 && data.has_target_file()) {
    return invalid("a file of targets fits only one file of inputs",
                   "concatenate the arrays, or make the target a column of each file", "--target");
  }
  std::set<fs::path> seen;
  for (const std::string& file : partitioning.files) {
    if (is_prepared(file)) {
      return invalid("this data is prepared already", "name the original files", file);
    }
    std::error_code error;
    if (!seen.insert(fs::weakly_canonical(file, error)).second && !error)
      return invalid("this file is named twice", "name it once", file);
  }
  return {};
}

Result<os::Fd> begin_draft(const fs::path& folder) {
  const auto entries = store::list_folder(folder);
  if (!entries) return fail(entries.error());
  // A draft with a manifest is whole.
  const bool is_draft =
      !store::is_missing(draft_mark(folder)) && store::is_missing(manifest_file(folder));
  if (!entries->empty() && !is_draft) {
    return invalid("this folder is not empty", "give --out a new folder, or delete this one",
                   folder.string());
  }
  os::Fd mark = os::open_to_append(draft_mark(folder), os::Append::WithoutWaiting);
  if (!mark.is_open()) {
    return fail(Code::Refused, cat("this folder cannot be written: ", std::strerror(errno)),
                "give --out another folder", folder.string());
  }
  if (os::try_lock(mark)) return mark;
  return fail(Code::Refused, "another process is writing partitions here",
              "wait for it, or give --out another folder", folder.string());
}

void remove_parts(const fs::path& folder) {
  remove_part(folder, Manifest{}.validation);
  for (std::uint32_t index = 0; index < kMaxPartitions; ++index)
    remove_part(folder, {partition_name(index)});
}

}  // namespace

Result<Manifest> partition(const store::RunSpec& spec, const Partitioning& partitioning,
                           const fs::path& folder, const OnProgress& on_progress) {
  if (auto ok = check_partitioning(spec.data, partitioning); !ok) return fail(ok.error());
  std::error_code error;
  const bool is_new = fs::create_directories(folder, error);
  if (error) {
    return fail(Code::Refused, cat("this folder cannot be made: ", error.message()),
                "give --out another folder", folder.string());
  }
  const auto mark = begin_draft(folder);
  if (!mark) return fail(mark.error());
  remove_parts(folder);
  auto written = convert(spec, partitioning, folder, on_progress);
  if (!written) remove_parts(folder);
  fs::remove(draft_mark(folder), error);
  if (!written && is_new) fs::remove(folder, error);
  return written;
}

}  // namespace paceline::trainers
