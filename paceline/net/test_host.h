#pragma once

#include <atomic>
#include <functional>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/text.h"
#include "paceline/net/gateway.h"
#include "paceline/net/test_node.h"

// A test host is a gateway with its folder of sockets. It records what its handlers get. It never
// answers the request "wait", and its answer to "flood" is too large.
namespace paceline::net::testing {

// Returns false if the condition does not hold before the deadline.
inline bool eventually(const std::function<bool()>& holds) {
  const auto deadline = std::chrono::steady_clock::now() + kDeadline;
  while (!holds()) {
    if (std::chrono::steady_clock::now() > deadline) return false;
    std::this_thread::sleep_for(std::chrono::milliseconds(2));  // `holds` gives no signal.
  }
  return true;
}

// Any thread may use a record.
class Record {
 public:
  void add(std::string line) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    lines_.push_back(std::move(line));
  }
  std::vector<std::string> all() const PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    return lines_;
  }
  bool wait_for(std::size_t n) const {
    return eventually([&] { return all().size() >= n; });
  }

 private:
  mutable Mutex mutex_;
  std::vector<std::string> lines_ PACELINE_GUARDED_BY(mutex_);
};

struct Host {
  explicit Host(const std::string& listen = "127.0.0.1:0", Identity key = Identity::draw().value())
      : identity(std::move(key)) {
    auto opened =
        Gateway::open({.identity = identity,
                       .listen = listen,
                       .sockets = sockets,
                       .on_request =
                           [this](const Caller& caller, const std::string& question,
                                  const std::function<void(std::string)>& answer) {
                             if (question == "flood") return answer(std::string(17U << 20U, 'x'));
                             if (question != "wait")
                               answer(cat(question, ": ", name_of(caller), " at ", caller.address));
                             requests.add(question);
                           },
                       .on_message =
                           [this](HostId from, const std::string& text) {
                             messages.add(cat(from, ": ", text));
                             is_frozen.wait(true);
                           },
                       .on_traffic = [this](HostId from) { traffic.add(cat(from)); },
                       .on_warning = [this](const std::string& text) { warnings.add(text); }});
    EXPECT_TRUE(opened) << to_string(opened.error());
    gateway = std::move(opened.value());
  }

  ~Host() {
    is_frozen = false;
    is_frozen.notify_all();
  }

  static std::string name_of(const Caller& caller) {
    if (caller.kind == Caller::Kind::Host) return cat("host ", caller.host);
    return caller.kind == Caller::Kind::Owner ? "owner" : "guest";
  }
  Routes::Peer as_peer(HostId id) const { return {id, identity.fingerprint(), gateway->address()}; }

  // Starts a process that listens in this host's folder.
  std::unique_ptr<Node> start(NodeId self) const {
    TransportOptions options = options_of(self);
    options.sockets = sockets;
    auto node = std::make_unique<Node>(options);
    node->listen(socket_address(sockets, self));
    return node;
  }

  const Identity identity;
  const std::string sockets = fresh_path();
  std::atomic<bool> is_frozen = false;  // The gateway stops at its next message.
  Record requests, messages, traffic, warnings;
  std::unique_ptr<Gateway> gateway;
};

}  // namespace paceline::net::testing
