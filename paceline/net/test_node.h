#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <filesystem>
#include <functional>
#include <future>
#include <memory>
#include <random>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

#include "paceline/base/mutex.h"
#include "paceline/net/event_loop.h"
#include "paceline/net/pool.h"
#include "paceline/net/transport.h"

// A test node is a transport with its own loop. It records its events.
namespace paceline::net::testing {

// Longer than any wait, even under a sanitizer on a busy machine.
inline constexpr auto kDeadline = std::chrono::seconds(60);

inline protocol::Secret secret_of(unsigned char first) {
  protocol::Secret secret{};
  secret[0] = std::byte{first};
  return secret;
}

inline TransportOptions options_of(NodeId self) {
  TransportOptions options;
  options.self = self;
  options.job = "job-1";
  options.secret = secret_of(1);
  options.retry_first = std::chrono::milliseconds(2);
  options.retry_last = std::chrono::milliseconds(50);
  return options;
}

// Each call returns a new path, in a folder that goes when the program ends.
inline std::string fresh_path() {
  static const struct Folder {
    Folder() { std::filesystem::create_directory(path); }
    ~Folder() { std::filesystem::remove_all(path); }
    std::string path = "/tmp/paceline-test-" + std::to_string(std::random_device()());
  } folder;
  static std::atomic<int> last = 0;
  return folder.path + "/" + std::to_string(++last);
}
inline std::string unix_address() { return "unix:" + fresh_path(); }

struct Got {
  NodeId from;
  protocol::Message message;
  Payload payload;
};

class Node {
 public:
  explicit Node(TransportOptions options) {
    Handlers handlers;
    handlers.on_message = [this](NodeId from, protocol::Message message, Payload payload) {
      if (on_message) on_message(from, message, payload);
      note([&] { got_.push_back({from, std::move(message), std::move(payload)}); });
    };
    handlers.on_up = [this](NodeId peer) {
      note([&] { events_.push_back("up " + to_string(peer)); });
    };
    handlers.on_down = [this](NodeId peer, const std::string& why, bool refused) {
      note([&] {
        events_.push_back("down " + to_string(peer));
        reasons_.push_back(refused ? "refused: " + why : why);
      });
    };
    handlers.on_log = [this](LogLevel, const std::string& text) {
      note([&] { log_.push_back(text); });
    };
    transport_ = std::make_unique<Transport>(loop, std::move(options), pool, std::move(handlers));
    thread_ = std::thread([this] { loop.run(); });
  }
  ~Node() { stop(); }

  void stop() {
    loop.stop();
    if (thread_.joinable()) thread_.join();
    transport_.reset();
  }

  // Runs the function on the loop and returns its result.
  template <typename F>
  auto on_loop(F f) {
    std::packaged_task<decltype(f(*transport_))()> task([&] { return f(*transport_); });
    auto result = task.get_future();
    EXPECT_TRUE(loop.post([&task] { task(); }));
    return result.get();
  }
  // Only code that already runs on the loop may use this.
  void on_loop_now(const std::function<void(Transport&)>& f) { f(*transport_); }
  std::string listen(const std::string& address) {
    const auto actual = on_loop([&](Transport& t) { return t.listen(address); });
    EXPECT_TRUE(actual) << to_string(actual.error());
    return actual.value_or("");
  }
  void connect(NodeId peer, const std::string& address) {
    const auto connected = on_loop([&](Transport& t) { return t.connect(peer, address); });
    EXPECT_TRUE(connected) << to_string(connected.error());
  }
  void send(NodeId peer, const protocol::Message& message, Payload payload = nullptr) {
    on_loop([&](Transport& t) { t.send(peer, message, std::move(payload)); });
  }

  // Waits until the condition holds. Returns false after the timeout.
  bool wait(const std::function<bool()>& holds) PACELINE_EXCLUDES(mutex_) {
    const auto deadline = std::chrono::steady_clock::now() + kDeadline;
    for (;;) {
      if (holds()) return true;
      {
        // A counter does not notify anybody when it changes, so the wait also polls.
        const MutexLock lock(mutex_);
        changed_.wait_for(mutex_, std::chrono::milliseconds(5));
      }
      if (std::chrono::steady_clock::now() > deadline) return false;
    }
  }
  bool wait_for_event(const std::string& event, std::ptrdiff_t times = 1) {
    return wait([&] { return std::ranges::count(events(), event) >= times; });
  }
  bool wait_for_messages(std::size_t n) {
    return wait([&] { return got().size() >= n; });
  }
  bool wait_for_log(const std::string& part) {
    return wait([&] {
      return std::ranges::any_of(
          log(), [&](const std::string& line) { return line.find(part) != std::string::npos; });
    });
  }
  bool wait_for_unauthenticated(std::uint64_t n) {
    return wait([&] { return counters().unauthenticated >= n; });
  }

  std::vector<std::string> events() { return copy(events_); }
  std::vector<std::string> reasons() { return copy(reasons_); }
  std::vector<std::string> log() { return copy(log_); }
  std::vector<Got> got() { return copy(got_); }
  Counters counters() const { return transport_->counters(); }

  EventLoop loop;
  Pool pool;
  // Runs on the loop before the node records a message. Set it before anybody connects.
  std::function<void(NodeId, const protocol::Message&, const Payload&)> on_message;

 private:
  template <typename F>
  void note(F f) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    f();
    changed_.notify_all();
  }
  template <typename T>
  T copy(const T& value) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    return value;
  }

  std::unique_ptr<Transport> transport_;
  std::thread thread_;
  Mutex mutex_;
  Condition changed_;
  std::vector<Got> got_;  // mutex_ guards this member and those below.
  std::vector<std::string> events_, reasons_, log_;
};

}  // namespace paceline::net::testing
