#pragma once

#include <cstddef>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "paceline/os/fd.h"

namespace paceline::os {

struct TerminalSize {
  unsigned short columns = 0;
  unsigned short rows = 0;
};
std::optional<TerminalSize> terminal_size(int fd);  // Null if that is not a terminal.
bool is_terminal(int fd);
// Returns true if standard error is the controlling terminal, and no program reads standard output.
bool has_terminal_alone();

// A message arrives whole or not at all. Neither side ever waits.
std::pair<Fd, Fd> make_message_pair();
void send_message(const Fd& socket, std::string_view message);
std::string receive_message(const Fd& socket);  // Empty if none has come.

// A PseudoTerminal stands between this process with its children, and the real terminal. It leaves
// the keyboard and the terminal's modes alone.
class PseudoTerminal {
 public:
  // Points standard error at a new pseudo-terminal, and standard output too if it is the same
  // terminal. It returns null and changes nothing if the machine refuses.
  static std::unique_ptr<PseudoTerminal> open();
  ~PseudoTerminal();  // Gives both streams the real terminal back.
  // Returns the real terminal. The streams then keep the pseudo-terminal.
  Fd release() { return std::move(real_); }

  int output_fd() const { return master_.get(); }
  void read_output(std::string& output, std::size_t max_bytes);  // Appends, and never waits.
  void write(std::string_view bytes);  // Drops the bytes if the terminal has closed.
  // Gives the pseudo-terminal the real one's size, and returns that.
  std::optional<TerminalSize> follow_size();
  bool is_in_foreground() const;

  // From now on a new size, Ctrl+Z and Ctrl+\ only make signal_fd() readable. Threads that start
  // later inherit this.
  void catch_signals();
  int signal_fd() const { return signals_.get(); }
  // Returns the signal if it gives the terminal to the shell, or else 0.
  int take_signal();
  static void obey_signal(int signal);  // After Ctrl+Z it returns on `fg` or `bg`.

 private:
  Fd real_;
  bool has_stdout_ = false;
  Fd master_;
  Fd signals_;
};

}  // namespace paceline::os
