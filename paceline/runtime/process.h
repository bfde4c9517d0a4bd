#pragma once

#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include <signal.h>
#include <sys/types.h>

#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/net/fd.h"

// Processes: those that this one starts, and how all of them end.
namespace paceline::runtime {

using net::Fd;

// Lines out of a descriptor that does not block.
class LineReader {
 public:
  // Longer lines end the conversation.
  static constexpr std::size_t kMaxLine = 64U << 20U;

  explicit LineReader(int fd) : fd_(fd) {}
  // The whole lines that are there now. closed() holds once the other side has ended.
  std::vector<std::string> read();
  bool closed() const { return closed_; }

 private:
  int fd_;
  bool closed_ = false;
  std::string buffer_;
};

// Writes all of it or fails. A slow reader may take up to timeout_ms.
bool write_line(int fd, std::string_view line, int timeout_ms);

// The GPUs that processes here see, as CUDA_VISIBLE_DEVICES names them.
std::vector<std::string> visible_gpus();
// Most scripts just say "cuda". So each worker of a host sees one GPU, in turn. Empty: there is no
// choice.
std::string gpu_of(std::uint32_t local);

struct ProcessSpec {
  std::string program;  // a path
  std::vector<std::string> arguments;
  std::string log;  // takes its standard error, if it can be written
  // Not empty: a program with work of its own. It keeps our standard output and error if it is
  // `shown`, else they go to the log, and it has no input. The pipes are other descriptors: their
  // numbers, "IN OUT ", are put before this text in the environment variable PACELINE_WORKER.
  std::string embedded = {};
  std::string gpu = {};  // the only one that it sees, as CUDA_VISIBLE_DEVICES; empty: as here
  bool is_shown = false;
};

// A child that dies with this process. We write to its standard input and read its standard output.
// It ignores Ctrl+C and a closing terminal, which reach every process of the terminal: the parent
// decides what happens then.
struct Child {
  static Result<Child> start(const ProcessSpec& command);

  pid_t pid = 0;
  Fd in;
  Fd out;
};

// How a process ended.
struct Ending {
  int exit_code = 0;
  int signal = 0;  // 0: none
};
struct Ended {
  pid_t pid = 0;
  Ending how;
};
// A child that has ended, if there is one. Does not wait.
std::optional<Ended> reap();

// Makes this process the parent of every descendant whose own parent has ended: daemons too.
void adopt_orphans();
// Ends every descendant of a process that adopts orphans. They have `patience` to go by themselves,
// then half a second after SIGTERM, then SIGKILL. hurries: asked often; true ends the patience.
void end_descendants(Duration patience, const std::function<bool()>& hurries = {});

// Calls run(guard) in a child and gives its exit code. This process, the guard, only waits: if the
// child is killed, the guard ends all processes that the child has left behind. `guard` is the
// guard's pid: when that process is no longer the parent, somebody has killed it, and run() must
// end its processes itself. 0: there is no guard. To be called with one thread.
int guarded(const std::function<int(pid_t guard)>& run);

// SIGINT, SIGTERM, SIGHUP and SIGUSR1, with which schedulers warn a job. Those that were ignored
// when this program started (by nohup, say) are left out, and stay ignored.
sigset_t stop_signals();
// These signals wait from now on, until a launcher reads them.
void block_stop_signals();

std::string signal_name(int signal);  // "SIGKILL"

// The folder where this program lies.
std::string program_folder();

}  // namespace paceline::runtime
