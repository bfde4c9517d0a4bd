#pragma once

#include <atomic>
#include <functional>
#include <thread>
#include <utility>

#include "paceline/net/event_loop.h"

namespace paceline::runtime {

// The one thread of a process that computes, or writes large files: model, data and LibTorch are
// touched there only. Jobs are done one after the other.
class ComputeThread {
 public:
  ~ComputeThread() {  // waits for the job under way
    loop_.stop();
    thread_.join();
  }

  // From any thread. job: throws nothing.
  void submit(std::function<void()> job) {
    ++jobs_;
    (void)loop_.post([this, job = std::move(job)] {
      job();
      --jobs_;
    });
  }
  // From any thread: nothing is under way and nothing waits.
  bool idle() const { return jobs_ == 0; }

 private:
  std::atomic<int> jobs_ = 0;
  net::EventLoop loop_;
  std::thread thread_{[this] { loop_.run(); }};
};

}  // namespace paceline::runtime
