#include "paceline/trainers/prepared/prepare.h"

#include <cerrno>
#include <chrono>
#include <cstring>
#include <thread>
#include <utility>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/os/file.h"
#include "paceline/os/secret_file.h"
#include "paceline/os/untrusted_path.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/images/image.h"
#include "paceline/trainers/prepared/conversion.h"
#include "paceline/trainers/prepared/image_source.h"

namespace paceline::trainers {
namespace {

namespace fs = std::filesystem;

// Raise it when the same input gives other files, so that no run reuses the old ones.
constexpr int kConversionVersion = 6;

Result<PreparedData> open_prepared(const fs::path& folder) {
  auto data = find_parts(folder);
  if (!data) return data;
  const Manifest& manifest = data->manifest;
  if (auto ok = data->has_validation ? verify_part(folder, manifest.validation) : Status{}; !ok)
    return fail(ok.error());
  // On a shared disk, the run decides which partitions this host reads.
  if (data->holds_all() && manifest.partitions.size() > 1) return data;
  for (const std::uint32_t index : data->held) {
    if (auto ok = verify_part(folder, manifest.partitions[index]); !ok) return fail(ok.error());
  }
  return data;
}

// A conversion that has lost its validation files is made again.
std::optional<PreparedData> reuse_conversion(const fs::path& folder) {
  auto data = open_prepared(folder);
  return data && data->has_validation ? std::optional(std::move(*data)) : std::nullopt;
}

Status check_no_surplus_partition(const fs::path& folder, std::size_t partitions) {
  for (const fs::path& file : store::list_folder(folder).value_or(std::vector<fs::path>{})) {
    const std::string name = file.filename().string();
    const std::vector<std::string_view> words = split(name, '-');
    if (words.size() != 3 || words[0] != "partition" || !name.ends_with(".npy")) continue;
    if (parse_uint(words[1]).value_or(0) < partitions) continue;
    return fail(Code::Corruption,
                cat("the file belongs to another data set, because manifest.json lists only ",
                    counted(partitions, "partition")),
                "delete the file, or copy the right manifest.json", file.string());
  }
  return {};
}

// Returns a name such as "titanic-3f9a0c71d2e4b658".
Result<std::string> folder_name(store::RunSpec spec) {
  constexpr std::size_t kMaxStem = 40;
  std::error_code error;
  const std::string file = fs::weakly_canonical(spec.data.path, error).filename().string();
  spec.data.prepared.clear();
  for (const store::DataPath& path : store::data_paths(spec.data)) {
    const auto stamp = stamp_of_input(spec.data.*path.member);
    if (!stamp) return stamp;
    spec.data.*path.member = *stamp + fs::path(spec.data.*path.member).extension().string();
  }
  Sha256 hash;
  hash.update(cat(kConversionVersion, " ", spec.run.seed));
  for (const store::KeyDoc& key : store::config_keys(spec)) {
    if (key.key.starts_with("data.")) hash.update(cat("\n", key.value));
  }
  std::string stem = file.substr(0, std::min(file.find('.'), kMaxStem));
  std::erase_if(stem, [](unsigned char c) { return c <= ' ' || c >= 0x7f; });
  return cat(stem.empty() ? "data" : stem, "-", hash.hex().substr(0, 16));
}

// The lock ends with its process, however that ends.
Result<os::Fd> lock_preparations(const fs::path& cache, double seconds,
                                 const OnProgress& on_progress) {
  constexpr auto kPause = std::chrono::milliseconds(100);
  std::error_code error;
  fs::create_directories(cache.parent_path(), error);
  if (!error) os::make_secret_folder(cache, error);
  if (error) return store::no_folder(cache, error);
  const fs::path file = cache / ".lock";
  if (auto ok = os::check_no_link(file); !ok) return fail(ok.error());
  os::Fd lock = os::open_to_append(file, os::Append::WithoutWaiting);
  if (!lock.is_open()) {
    return fail(Code::Refused, cat("the lock file cannot be opened: ", std::strerror(errno)),
                "remove it, or set run.dir to a folder that you may write to", file.string());
  }
  for (double waited = 0; !os::try_lock(lock); waited += to_seconds(kPause)) {
    if (waited >= seconds) {
      return fail(Code::DeadlineExceeded, "another process is still preparing data here",
                  "try again, or raise cluster.join_timeout", cache.string());
    }
    on_progress("waiting for another process that prepares data", 0);
    std::this_thread::sleep_for(kPause);
  }
  return lock;
}

// The caller holds the lock. So an existing draft is what an interrupted process has left.
Status convert_into(const store::RunSpec& spec, const fs::path& folder,
                    const OnProgress& on_progress) {
  const fs::path draft = folder.parent_path() / ".paceline-incomplete";
  std::error_code error;
  fs::remove_all(draft, error);
  if (!error) fs::create_directory(draft, error);
  if (error) return store::no_folder(draft, error);
  Status done = convert(spec, {.files = {spec.data.path}}, draft, on_progress).map([](auto&&) {});
  // The input may also have changed while this process waited for the lock.
  if (done && folder_name(spec) != folder.filename().string()) {
    done = fail(Code::Corruption, "the data has changed while it was read",
                "start again when it is complete", spec.data.path);
  }
  if (done) {
    fs::remove_all(folder, error);
    fs::rename(draft, folder, error);
    if (error) done = store::no_folder(folder, error);
  }
  fs::remove_all(draft, error);
  return done;
}

}  // namespace

Result<PreparedData> find_parts(const fs::path& folder) {
  auto manifest = read_manifest(folder);
  if (!manifest) return fail(manifest.error());
  PreparedData data{store::absolute_path(folder), std::move(*manifest)};
  const Schema& schema = data.manifest.schema;
  const std::vector<Part>& partitions = data.manifest.partitions;
  if (auto ok = check_no_surplus_partition(folder, partitions.size()); !ok) return fail(ok.error());
  for (std::uint32_t index = 0; index < partitions.size(); ++index) {
    const auto is_held = has_part(folder, partitions[index], schema);
    if (!is_held) return fail(is_held.error());
    if (*is_held) data.held.push_back(index);
  }
  if (data.held.empty()) {
    return fail(Code::NotFound, "this folder has a manifest, but no partition",
                "copy this host's files partition-K-inputs.npy and partition-K-targets.npy here. "
                "`paceline partition FOLDER --hosts N` lists them",
                folder.string());
  }
  const auto has_validation = has_part(folder, data.manifest.validation, schema);
  if (!has_validation) return fail(has_validation.error());
  data.has_validation = *has_validation;
  return data;
}

Result<PreparedData> prepare(const store::RunSpec& spec, const OnProgress& on_progress) {
  if (spec.data.path.empty()) return invalid("the run trains on your own files", "add --data PATH");
  if (is_prepared(spec.data.path)) return open_prepared(spec.data.path);
  const auto name = folder_name(spec);
  if (!name) return fail(name.error());
  const fs::path folder = fs::path(spec.run.dir) / "prepared" / *name;
  if (auto ok = os::check_no_link(folder.parent_path()); !ok) return fail(ok.error());
  if (auto reused = reuse_conversion(folder)) return *reused;
  const auto lock = lock_preparations(folder.parent_path(), spec.cluster.join_timeout, on_progress);
  if (!lock) return fail(lock.error());
  if (auto reused = reuse_conversion(folder)) return *reused;
  return convert_into(spec, folder, on_progress).and_then([&] { return open_prepared(folder); });
}

std::string kind_of_files(const std::string& path, bool wants_images) {
  if (is_prepared(path)) {
    const auto manifest = read_manifest(path);
    return manifest && manifest->schema.image ? "images" : "table";
  }
  std::error_code error;
  if (fs::is_directory(path, error) || has_image_extension(path)) return "images";
  if (!path.ends_with(".npy")) return "table";
  const auto array = NpyArray::open(path);
  if (!array || !image_shape(*array)) return "table";
  const bool is_clear = array->shape().size() == 4 || array->dtype() == kNpyUint8;
  return is_clear || wants_images ? "images" : "table";
}

}  // namespace paceline::trainers
