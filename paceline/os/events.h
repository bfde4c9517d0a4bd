#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "paceline/base/time.h"
#include "paceline/os/fd.h"

// A thread waits for pipes, signals and other threads with these.
namespace paceline::os {

// Waits until a reader has data or is closed, or a writer has room. It says which ones are ready,
// the readers first, and ignores negative descriptors. After the timeout all are false.
std::vector<bool> await_data(const std::vector<int>& readers, Duration timeout,
                             const std::vector<int>& writers = {});
bool await_room(int writer, Duration timeout);

// Writes as much as the non-blocking descriptor takes, and removes that from `bytes`. It drops all
// bytes if the reader is gone.
void write_some(int fd, std::string& bytes);

// Any thread may ring a bell. Its descriptor is then readable until clear().
class Bell {
 public:
  Bell();

  void ring();
  void clear();
  int fd() const { return count_.get(); }  // Negative if the machine has refused it.

 private:
  Fd count_;  // An eventfd.
};

enum class StopSignal : std::uint8_t {
  Interrupt,  // SIGINT
  Terminate,  // SIGTERM
  Warning,    // A job scheduler sends SIGUSR1 before it ends a job.
  Hangup,     // SIGHUP
};

// Prepares this process to be a parent. The descriptor becomes readable when a child ends or a stop
// signal comes. Signals that were ignored when the program started stay ignored. All other threads
// must block all signals.
class Signals {
 public:
  Signals();  // The signals stay blocked for good.

  std::vector<StopSignal> take();       // Never waits.
  int fd() const { return fd_.get(); }  // Negative if the machine has refused it.

 private:
  Fd fd_;
};

// The threads that `start` makes get no signals.
void without_signals(const std::function<void()>& start);

// Opens /dev/null for each closed standard stream. Otherwise a pipe or a socket gets its number.
void fill_standard_streams();

void kill_process(int pid);       // SIGKILL
void terminate_process(int pid);  // SIGTERM
void suspend_process(int pid);    // SIGSTOP
void resume_process(int pid);     // SIGCONT
int parent_process();

}  // namespace paceline::os
