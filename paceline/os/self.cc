#include "paceline/os/self.h"

#include <algorithm>
#include <csignal>
#include <cstdlib>
#include <fstream>
#include <iterator>
#include <limits>

#include <malloc.h>
#include <poll.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "paceline/base/text.h"
#include "paceline/os/process.h"

namespace paceline::os {
namespace {

double cpu_seconds_of(clockid_t clock) {
  timespec time{};
  clock_gettime(clock, &time);
  return static_cast<double>(time.tv_sec) + 1e-9 * static_cast<double>(time.tv_nsec);
}

// Returns how many bytes a process or a thread has read and written.
double io_bytes_of(const std::string& name) {
  std::ifstream file(cat("/proc/", name, "/io"));
  std::string key;
  double read = 0;
  double written = 0;
  file >> key >> read >> key >> written;
  return read + written;
}

// Returns the process with this id, and all that descend from it.
std::vector<ProcessInfo> family_of(pid_t pid) {
  const std::vector<ProcessInfo> all = all_processes();
  std::vector<ProcessInfo> family;
  std::ranges::copy_if(all, std::back_inserter(family),
                       [&](const ProcessInfo& each) { return each.pid == pid; });
  for (std::size_t i = 0; i < std::min(family.size(), all.size()); ++i) {
    const pid_t parent = family[i].pid;
    std::ranges::copy_if(all, std::back_inserter(family),
                         [&](const ProcessInfo& each) { return each.parent == parent; });
  }
  return family;
}

void raise_unblocked(int number) {
  sigset_t set;
  sigemptyset(&set);
  sigaddset(&set, number);
  pthread_sigmask(SIG_UNBLOCK, &set, nullptr);
  std::raise(number);
}

}  // namespace

int process_id() { return getpid(); }
unsigned user_id() { return geteuid(); }

char** environment() { return environ; }

void replace_process(std::vector<std::string> words) {
  std::vector<char*> arguments;
  for (std::string& word : words) arguments.push_back(word.data());
  arguments.push_back(nullptr);
  execv(arguments.front(), arguments.data());
}

void lower_priority() {
  constexpr int kNiceness = 7;
  (void)!nice(kNiceness);
}

void ignore_broken_pipes() { std::signal(SIGPIPE, SIG_IGN); }

void ignore_termination() {
  for (const int signal : {SIGTERM, SIGUSR1}) std::signal(signal, SIG_IGN);
}

Fd catch_termination() {
  sigset_t set;
  sigemptyset(&set);
  for (const int signal : {SIGTERM, SIGUSR1}) sigaddset(&set, signal);
  sigprocmask(SIG_BLOCK, &set, nullptr);
  return Fd(signalfd(-1, &set, SFD_CLOEXEC));
}

MemoryUse memory_use() {
  const auto page = static_cast<std::uint64_t>(sysconf(_SC_PAGESIZE));
  std::uint64_t mapped = 0;
  std::uint64_t resident = 0;
  std::uint64_t limit = 0;
  std::ifstream("/proc/self/statm") >> mapped >> resident;
  std::ifstream("/sys/fs/cgroup/memory.max") >> limit;
  const auto total = page * static_cast<std::uint64_t>(std::max(sysconf(_SC_PHYS_PAGES), 0L));
  return {page * resident, limit > 0 ? std::min(limit, total) : total};
}

void keep_freed_memory() {
  // mallopt caps M_MMAP_THRESHOLD at 32 MB, so no block may be mapped at all.
  mallopt(M_MMAP_MAX, 0);
  mallopt(M_TRIM_THRESHOLD, std::numeric_limits<int>::max());
  // Gradients are computed on their own thread, and only the first arena can hold a block of more
  // than 64 MB.
  mallopt(M_ARENA_MAX, 1);
}

void release_freed_memory() {
  // glibc raises both limits when it frees a large block. The heap of a thread then keeps up to
  // 64 MB at its end, where malloc_trim() does not look.
  constexpr int kLarge = 1 << 20;
  mallopt(M_MMAP_THRESHOLD, kLarge);
  mallopt(M_TRIM_THRESHOLD, kLarge);
  malloc_trim(0);
}

Work work_of_family() {
  Work usage;
  for (const ProcessInfo& each : family_of(getpid())) {
    usage.bytes += io_bytes_of(cat(each.pid)) + static_cast<double>(each.touched_bytes);
    if (each.pid != getpid()) usage.cpu_seconds += each.cpu_seconds;
  }
  usage.bytes -= io_bytes_of("thread-self");
  usage.cpu_seconds +=
      cpu_seconds_of(CLOCK_PROCESS_CPUTIME_ID) - cpu_seconds_of(CLOCK_THREAD_CPUTIME_ID);
  return usage;
}

int stack_signal() { return SIGRTMIN + 5; }
int hang_signal() { return SIGVTALRM; }

void print_stacks() {
  struct sigaction action {};
  sigaction(stack_signal(), nullptr, &action);
  if (action.sa_handler != SIG_DFL) raise_unblocked(stack_signal());  // It would end the process.
}

void end_as_hung(const std::function<void(int pid)>& before_each) {
  constexpr int kStackIsPrintedMs = 100;
  std::vector<ProcessInfo> others = family_of(getpid());
  std::erase_if(others, [](const ProcessInfo& each) { return each.pid == getpid(); });
  for (const ProcessInfo& each : others) {
    before_each(each.pid);
    kill(each.pid, stack_signal());
    poll(nullptr, 0, kStackIsPrintedMs);
  }
  for (const ProcessInfo& each : others) kill(each.pid, SIGKILL);
  std::signal(hang_signal(), SIG_DFL);
  raise_unblocked(hang_signal());
  std::abort();
}

}  // namespace paceline::os
