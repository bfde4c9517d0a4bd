#pragma once

#include <memory>
#include <string>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/os/fd.h"

namespace paceline::os {

// A mapped file that another program may overwrite or truncate at any time. A read beyond the new
// end would raise SIGBUS. Here it gives zeros instead, as long as this object lives.
//
// So the reader must accept any bytes, and must compare stamp() before it uses its result.
class WatchedFile {
 public:
  // Has the errors of map_file().
  static Result<std::unique_ptr<WatchedFile>> open(const std::string& path);
  WatchedFile(const WatchedFile&) = delete;
  WatchedFile& operator=(const WatchedFile&) = delete;
  ~WatchedFile();

  const Payload& bytes() const { return bytes_; }
  // Returns stamp_of() the open file, even if its path now leads to another one. The stamp is empty
  // once a read has given zeros in place of the file's bytes.
  std::string stamp() const;

 private:
  WatchedFile(Fd file, Payload bytes, std::size_t slot)
      : file_(std::move(file)), bytes_(std::move(bytes)), slot_(slot) {}

  Fd file_;
  Payload bytes_;
  std::size_t slot_;  // Its entry in the signal handler's table.
};

}  // namespace paceline::os
