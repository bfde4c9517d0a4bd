#pragma once

#include <chrono>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "paceline/launch/console/screen.h"
#include "paceline/os/events.h"
#include "paceline/os/terminal.h"

namespace paceline::launch {

// A Relay copies what the processes of a run print to the terminal, and keeps the live block below
// it. It runs in a thread of the supervisor, so a terminal that blocks does not delay the
// supervisor.
//
// It leaves the keyboard and the terminal's modes alone. So Ctrl+C and Ctrl+Z reach all processes.
class Relay {
 public:
  // Points standard error at a new pseudo-terminal, and standard output too if it is the same
  // terminal. Call it before the fork. It returns null and changes nothing if the machine refuses.
  static std::unique_ptr<Relay> open();
  // Prints the remaining output, erases the block, and gives both streams the terminal back.
  ~Relay();

  // The supervisor calls this after the fork.
  void start();
  struct ChildEnds {
    os::Fd blocks;    // A block is one message, and each of its lines ends with a newline.
    os::Fd terminal;  // The child may write here only after the supervisor has died.
  };
  // The child calls this after the fork, and its streams then keep the pseudo-terminal.
  ChildEnds leave_to_supervisor();

 private:
  using Clock = std::chrono::steady_clock;

  void run();
  void read_block();
  void handle_signal();
  void flush();

  std::unique_ptr<os::PseudoTerminal> terminal_;
  os::Fd blocks_in_, blocks_out_;
  os::Bell stop_;
  std::thread thread_;

  Screen screen_;
  std::string output_;  // Output that the terminal has not got yet.
  std::vector<std::string> block_;
  Clock::time_point block_expires_;
  bool has_news_ = false;
};

}  // namespace paceline::launch
