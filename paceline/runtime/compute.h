#pragma once

#include <atomic>
#include <functional>
#include <future>
#include <memory>
#include <thread>
#include <utility>

#include "paceline/net/event_loop.h"

namespace paceline::runtime {

// The thread that computes, or writes large files. No other thread touches the model, the data or
// LibTorch. It runs its jobs in order.
class ComputeThread {
 public:
  ~ComputeThread() {  // Waits for the running job.
    loop_.stop();
    thread_.join();
  }

  // Any thread may call this. The job must not throw.
  void submit(std::function<void()> job) {
    ++jobs_;
    (void)loop_.post([this, job = std::move(job)] {
      job();
      --jobs_;
    });
  }
  // Waits until the jobs so far have run, or the time is up.
  void flush(Duration timeout) {
    const auto done = std::make_shared<std::promise<void>>();
    const std::future<void> flushed = done->get_future();
    submit([done] { done->set_value(); });
    flushed.wait_for(timeout);
  }
  // Returns true if no job runs or waits. Any thread may call this.
  bool idle() const { return jobs_ == 0; }

 private:
  std::atomic<int> jobs_ = 0;
  net::EventLoop loop_;
  std::thread thread_{[this] { loop_.run(); }};
};

}  // namespace paceline::runtime
