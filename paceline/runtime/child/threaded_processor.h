#pragma once

#include <atomic>
#include <memory>

#include "paceline/base/ids.h"
#include "paceline/base/mutex.h"
#include "paceline/processing/processor.h"

namespace boost::asio {
class thread_pool;
}  // namespace boost::asio

namespace paceline::runtime {

// Shares the blocks of a large kernel between the calling thread and a pool. Each thread takes the
// next free block, so a core that is busy with other work delays at most one block. Idle threads
// sleep, and a process with a small model never starts any.
class ThreadedProcessor final : public processing::SerialProcessor {
 public:
  // `threads` includes the calling one.
  explicit ThreadedProcessor(unsigned threads = 1);
  ~ThreadedProcessor() override;

  // Call it before the first large kernel.
  void set_threads(unsigned threads) { threads_ = threads; }
  // A large vector has huge pages, and takes memory only where it is written.
  processing::Vector allocate(std::size_t floats) override;
  void run_any(processing::AnyKernel kernel, const processing::Launch& launch) override;

 private:
  boost::asio::thread_pool* pool() PACELINE_EXCLUDES(mutex_);  // Null if the system refuses.

  std::atomic<unsigned> threads_;
  Mutex mutex_;
  std::unique_ptr<boost::asio::thread_pool> pool_ PACELINE_GUARDED_BY(mutex_);
};

// The processes of one host.
struct HostCores {
  unsigned cores = 1;
  unsigned workers = 1;
  unsigned servers = 1;  // They run their kernels at the same time.
};

// A worker's kernels run on its own share of the cores. The servers share the cores of the worker
// that waits for them, and those that the other workers may leave free. A worker on a GPU keeps
// only one core busy.
unsigned processor_threads(Role role, const HostCores& host);

}  // namespace paceline::runtime
