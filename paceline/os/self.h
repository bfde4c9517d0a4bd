#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "paceline/os/fd.h"

// A process looks at itself and changes itself with these functions.
namespace paceline::os {

int process_id();
unsigned user_id();
char** environment();  // "NAME=VALUE" entries, ending with null.
// Returns only after a failure, which sets errno. The first word is the program's path.
void replace_process(std::vector<std::string> words);
void lower_priority();  // Applies to this thread, and to the threads that it starts later.

// ---- signals

void ignore_broken_pipes();
// These two are about SIGTERM and SIGUSR1, with which a machine is taken away.
void ignore_termination();
// Returns a descriptor that becomes readable instead. Call it while the process has one thread.
Fd catch_termination();

// ---- memory

struct MemoryUse {
  std::uint64_t resident_bytes = 0;
  std::uint64_t total_bytes = 0;  // Memory of the machine or its container.
};
MemoryUse memory_use();
// The allocator keeps what is freed, because fresh pages are slow.
void keep_freed_memory();
// The allocator returns its free pages to the system, and from now on each large block at once.
void release_freed_memory();

// ---- a script that hangs

// Resources used by this process and its descendants. The calling thread's work does not count.
struct Work {
  double cpu_seconds = 0;
  double bytes = 0;  // Bytes read, written, or filled into new memory.
};
Work work_of_family();

int stack_signal();  // Python's faulthandler prints the stacks on it, also in forked processes.
int hang_signal();   // Nothing but end_as_hung() uses it.
void print_stacks();
// Has each descendant print its stack, and kills them. Then it ends this process by hang_signal().
[[noreturn]] void end_as_hung(const std::function<void(int pid)>& before_each);

}  // namespace paceline::os
