#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "paceline/net/fd.h"

namespace paceline::store {

// A file of lines that grows while a run lasts: decisions.jsonl, metrics.jsonl, trace.json. No run
// depends on it. Lines beyond a limit are left out and counted, and a file that cannot be written
// any more is given up. Lines are gathered and written together, each whole. The loop owns it.
class LineFile {
 public:
  // What happens at the limit.
  enum class Full : std::uint8_t {
    KeepFirst,  // later lines are left out
    ThinOut,    // every second line of the file is left out, and of those that follow
  };
  // Makes the file, or empties it. goes_on: appends to what is there.
  LineFile(std::string path, std::uint64_t max_bytes, Full full, bool goes_on = false);

  // line: without the end of line.
  void append(std::string_view line);
  void flush();
  // Writes a last line, whatever the limit. Nothing may follow.
  void finish(std::string_view last_line);

  // Somebody has emptied it.
  void emptied() { left_out_ = offered_; }

  std::uint64_t left_out() const { return left_out_; }
  const std::string& problem() const { return problem_; }  // why it was given up; empty: it was not

 private:
  void thin_out();
  void give_up(std::size_t written);

  std::string path_;
  net::Fd fd_;
  std::uint64_t max_bytes_;
  Full full_;
  std::string buffer_;
  std::uint64_t size_ = 0;     // bytes written, whole lines
  std::uint64_t offered_ = 0;  // lines
  std::uint64_t every_ = 1;    // of the lines that are offered, one in so many is written
  std::uint64_t left_out_ = 0;
  std::string problem_;
};

}  // namespace paceline::store
