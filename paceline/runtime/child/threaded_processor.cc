#include "paceline/runtime/child/threaded_processor.h"

#include <algorithm>
#include <new>
#include <utility>

#include <boost/asio/post.hpp>
#include <boost/asio/thread_pool.hpp>

#include "paceline/base/wait.h"
#include "paceline/os/shared_memory.h"

namespace paceline::runtime {
namespace {

// Waking a thread takes about as long as a kernel needs for these floats.
constexpr std::size_t kMinFloatsPerThread = std::size_t{1} << 18U;
constexpr std::size_t kMinMappedFloats = std::size_t{1} << 18U;
constexpr unsigned kMaxProcessorThreads = 16;  // They saturate the memory of most machines.

// The blocks of one launch. A thread that comes late finds none, and does not touch the kernel.
class SharedBlocks {
 public:
  SharedBlocks(processing::CpuCode code, std::size_t count) : code_(code), count_(count) {}

  void work(float* scratch) PACELINE_EXCLUDES(mutex_) {
    std::size_t own = 0;
    for (std::size_t block = next_++; block < count_; block = next_++, ++own)
      code_.run_block(code_.kernel, block, scratch);
    const MutexLock lock(mutex_);
    done_ += own;
    if (done_ == count_) all_done_.notify_all();
  }

  // After work(), it waits for at most one running block of each thread.
  void wait() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    while (done_ < count_) wait_on(all_done_, mutex_);
  }

 private:
  processing::CpuCode code_;
  std::size_t count_;
  std::atomic<std::size_t> next_ = 0;
  Mutex mutex_;
  Condition all_done_;
  std::size_t done_ PACELINE_GUARDED_BY(mutex_) = 0;
};

}  // namespace

ThreadedProcessor::ThreadedProcessor(unsigned threads) : threads_(threads) {}
ThreadedProcessor::~ThreadedProcessor() = default;

processing::Vector ThreadedProcessor::allocate(std::size_t floats) {
  if (floats < kMinMappedFloats) return SerialProcessor::allocate(floats);
  MutablePayload memory = os::map_private(floats * sizeof(float));
  if (!memory) throw std::bad_alloc();
  return processing::Vector(std::move(memory));
}

void ThreadedProcessor::run_any(processing::AnyKernel kernel, const processing::Launch& launch) {
  const std::size_t threads =
      std::min({std::size_t{threads_}, launch.blocks, launch.floats / kMinFloatsPerThread});
  boost::asio::thread_pool* const others = threads > 1 ? pool() : nullptr;
  if (others == nullptr) return SerialProcessor::run_any(kernel, launch);

  float* const scratch = scratch_of_thread(launch.scratch_floats);
  const auto blocks = std::make_shared<SharedBlocks>(code_of(kernel), launch.blocks);
  const auto help = [blocks, floats = launch.scratch_floats] {
    try {
      blocks->work(scratch_of_thread(floats));
    } catch (const std::bad_alloc&) {  // The other threads do the work.
    }
  };
  for (std::size_t thread = 1; thread < threads; ++thread) boost::asio::post(*others, help);
  blocks->work(scratch);
  blocks->wait();
}

boost::asio::thread_pool* ThreadedProcessor::pool() {
  const MutexLock lock(mutex_);
  try {
    if (!pool_) pool_ = std::make_unique<boost::asio::thread_pool>(threads_ - 1);
  } catch (const boost::system::system_error&) {
    threads_ = 1;
  }
  return pool_.get();
}

unsigned processor_threads(Role role, const HostCores& host) {
  const unsigned workers = std::max(host.workers, 1U);
  const unsigned free_cores = host.cores - std::min(host.cores, workers - 1);
  const unsigned threads =
      role == Role::Worker ? host.cores / workers : free_cores / std::max(host.servers, 1U);
  return std::clamp(threads, 1U, kMaxProcessorThreads);
}

}  // namespace paceline::runtime
