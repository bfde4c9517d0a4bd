#include "paceline/launch/script_files.h"

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <filesystem>
#include <functional>
#include <map>
#include <optional>
#include <set>

#include "paceline/base/text.h"

namespace paceline::launch {
namespace {

constexpr std::size_t kMaxNamedFiles = 3;

struct SavedFile {
  std::filesystem::path path;
  std::string kind;  // "main", "other" or "stale"
  std::uint64_t worker = 0;
  std::uint64_t modified = 0;  // Nanoseconds since 1970.
};

std::optional<std::uint64_t> modification_time(const std::filesystem::path& path) {
  std::error_code error;
  const auto time = std::filesystem::last_write_time(path, error);
  if (error) return std::nullopt;
  const std::chrono::nanoseconds since = std::chrono::file_clock::to_sys(time).time_since_epoch();
  return static_cast<std::uint64_t>(since.count());
}

// Returns the files that still exist, the newest first. Another worker's file counts only if nobody
// has written it since, because the main worker may have done so from another machine.
std::vector<SavedFile> read_saved_files(const store::RunFolder& run) {
  std::vector<SavedFile> files;
  std::error_code error;
  for (std::filesystem::directory_iterator entry(run.path / "saved-files", error), end;
       !error && entry != end; entry.increment(error)) {
    const std::string record = store::read_file(entry->path()).value_or("");
    const std::vector<std::string_view> fields = split(record, '\0');
    if (fields.size() != 4) continue;
    const std::optional<std::uint64_t> worker = parse_uint(fields[2]);
    const std::optional<std::uint64_t> modified = modification_time(fields[0]);
    if (!worker || !modified || (fields[1] != "main" && parse_uint(fields[3]) != modified))
      continue;
    files.push_back({fields[0], std::string(fields[1]), *worker, *modified});
  }
  std::ranges::sort(files, std::greater{}, &SavedFile::modified);
  return files;
}

// A path below the working directory is shown without it.
std::string short_path(const std::filesystem::path& path) {
  std::error_code error;
  const std::filesystem::path below = path.lexically_relative(std::filesystem::current_path(error));
  return below.empty() || *below.begin() == ".." ? path.string() : below.string();
}

}  // namespace

std::vector<std::string> set_aside_copies(const store::RunFolder& run, bool has_main_first) {
  const std::vector<SavedFile> files = read_saved_files(run);
  std::set<std::filesystem::path> main_paths;
  std::map<std::filesystem::path, std::filesystem::path> main_by_name;
  for (const SavedFile& file : files) {
    if (file.kind != "main") continue;
    main_paths.insert(file.path);
    main_by_name.try_emplace(file.path.filename(), file.path);
  }
  std::vector<std::string> lines;
  std::vector<std::string> renamed;
  std::string folders;
  for (const SavedFile& file : files) {
    if (file.kind == "main") continue;
    const auto original = main_by_name.find(file.path.filename());
    const bool is_copy = original != main_by_name.end() && !main_paths.contains(file.path);
    if (!is_copy && file.kind != "stale") continue;
    if (is_copy && folders.empty()) {
      folders = cat("the workers have saved into different folders. The result is ",
                    short_path(original->second), ", not ", short_path(file.path));
    }
    const std::filesystem::path aside = cat(file.path.string(), ".worker", file.worker);
    std::error_code error;
    std::filesystem::rename(file.path, aside, error);
    if (!error) {
      renamed.push_back(short_path(aside));
    } else if (lines.empty()) {
      lines.push_back(
          cat(short_path(file.path),
              " is not the main worker's model, but cannot be renamed: ", error.message()));
    }
  }
  if (!folders.empty() && !has_main_first) {
    lines.push_back(cat(folders, ". With --main-first, the main worker chooses its folder first"));
  }
  if (!renamed.empty()) {
    lines.push_back(cat("renamed files that may have other weights than the main worker's: ",
                        join_first(renamed, kMaxNamedFiles)));
  }
  return lines;
}

std::string main_files_text(const store::RunFolder& run) {
  std::vector<SavedFile> files = read_saved_files(run);
  std::erase_if(files, [](const SavedFile& file) { return file.kind != "main"; });
  std::set<std::filesystem::path> paths;
  for (const SavedFile& file : files) paths.insert(file.path);
  const auto is_in_listed_folder = [&](std::filesystem::path path) {
    while (path.has_relative_path()) {
      path = path.parent_path();
      if (paths.contains(path)) return true;
    }
    return false;
  };
  std::vector<std::string> names;
  for (const SavedFile& file : files) {
    if (!is_in_listed_folder(file.path)) names.push_back(short_path(file.path));
  }
  return join_first(names, kMaxNamedFiles);
}

}  // namespace paceline::launch
