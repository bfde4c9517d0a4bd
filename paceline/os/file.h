#pragma once

#include <cstdint>
#include <cstdio>
#include <filesystem>
#include <string>
#include <string_view>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/os/fd.h"

// These functions do with files what the standard library cannot. A failure sets errno. Child
// processes inherit none of the descriptors.
namespace paceline::os {

Fd open_to_read(const std::filesystem::path& path);  // The path may be a folder.
enum class Append : std::uint8_t {
  ToEnd,
  ToEmptied,
  WithoutWaiting,  // The call fails if the path is a pipe without a reader.
};
Fd open_to_append(const std::filesystem::path& path, Append how = Append::ToEnd);  // Never a link.
// The lock lasts while the file is open. Returns false only if another process has it.
bool try_lock(const Fd& file);
Fd open_in_memory();  // A new file without a name, which needs no disk.

// Returns how many bytes it has written. Only a failure makes that fewer than all.
std::size_t write_all(int fd, std::string_view bytes);
std::uint64_t size_of(const Fd& file);  // 0 if the file has no size.
void truncate(const Fd& file, std::uint64_t size);
// These return true once the disk has the data.
bool sync_to_disk(std::FILE* file);
bool sync_to_disk(const std::filesystem::path& path);

// Writes the copy whole or not at all, with the same permissions. The original may be deleted.
void copy_file(const Fd& from, const std::filesystem::path& to);
// Returns a path that leads to the open file wherever it moves, or an empty one. Other processes of
// this user can follow it.
std::filesystem::path link_to(const Fd& file);
// Makes `fd` lead to another file. It keeps its number, so its link leads there too.
bool reopen(const Fd& fd, const std::filesystem::path& path);

// Maps a whole file for reading. Returns NotFound, Corruption if it is empty, or Refused.
// `opened` gets the open file.
Result<Payload> map_file(const std::string& path, Fd* opened = nullptr);

// Returns a text that changes if the file is written, replaced or copied. It is empty after an
// error.
std::string stamp_of(const std::filesystem::path& path);
std::string stamp_of(const Fd& file);

bool can_execute(const std::filesystem::path& path);

}  // namespace paceline::os
