#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "paceline/os/fd.h"

namespace paceline::store {

// A LineFile grows while a run lasts, as decisions.jsonl and metrics.jsonl do. No run
// depends on it. It counts the lines that it leaves out at its size limit, and it stops after a
// failed write. It buffers lines, and writes only whole ones. The loop owns it.
class LineFile {
 public:
  // What happens at the size limit.
  enum class Full : std::uint8_t {
    KeepFirst,  // Later lines are left out.
    ThinOut,    // Every second line is left out, in the file and from then on.
  };
  // Creates or empties the file. With `goes_on` it appends instead.
  LineFile(std::string path, std::uint64_t max_bytes, Full full, bool goes_on = false);

  // The line must not contain a newline.
  void append(std::string_view line);
  void flush();

  // Notes that somebody has emptied the file.
  void emptied() { left_out_ = offered_; }

  std::uint64_t left_out() const { return left_out_; }
  // Why writing has stopped, if it has.
  const std::string& problem() const { return problem_; }

 private:
  void thin_out();
  void give_up(std::size_t written);

  std::string path_;
  os::Fd fd_;
  std::uint64_t max_bytes_;
  Full full_;
  std::string buffer_;
  std::uint64_t size_ = 0;     // Bytes of whole lines in the file.
  std::uint64_t offered_ = 0;  // Lines passed to append().
  std::uint64_t every_ = 1;    // Offered lines for each written one.
  std::uint64_t left_out_ = 0;
  std::string problem_;
};

}  // namespace paceline::store
