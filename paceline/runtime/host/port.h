#pragma once

#include <functional>
#include <memory>
#include <string>
#include <variant>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/cluster/io.h"
#include "paceline/net/gateway.h"
#include "paceline/os/events.h"
#include "paceline/os/private_folder.h"
#include "paceline/runtime/job.h"

namespace paceline::runtime {

struct Question {
  net::Caller caller;
  std::string text;
  std::function<void(std::string)> answer;  // Any thread may call it, once.
};

// Other threads reach the agent's thread through its inbox.
class Inbox {
 public:
  using Task = std::function<void()>;
  using Mail = std::variant<cluster::Input, Question, Notice, Task>;

  // A full inbox drops the mail. Agents repeat their messages, and callers have deadlines.
  void post(Mail mail) PACELINE_EXCLUDES(mutex_);
  std::vector<Mail> take() PACELINE_EXCLUDES(mutex_);
  int fd() const { return bell_.fd(); }  // Readable while mail waits.

 private:
  os::Bell bell_;
  Mutex mutex_;
  std::vector<Mail> mails_ PACELINE_GUARDED_BY(mutex_);
  std::size_t questions_ PACELINE_GUARDED_BY(mutex_) = 0;
};

// A Port is a host's identity, its gateway, and the folder with the sockets of its processes. A
// host that joins opens it first, so that the leader can try the address.
class Port {
 public:
  // Takes the first of the addresses that works. With an empty one it only dials out.
  static Result<std::shared_ptr<Port>> open(const std::vector<std::string>& addresses,
                                            Duration link_timeout = core::kLinkTimeout);

  const net::Identity& identity() const { return identity_; }
  const std::string& sockets() const { return sockets_->path(); }
  const std::string& address() const { return address_; }  // Empty if nobody can dial in.
  // Returns the address on each network interface, the most likely one first and the loopback last.
  std::vector<std::string> addresses() const;
  net::Gateway& gateway() { return *gateway_; }
  Inbox& inbox() { return inbox_; }

 private:
  net::GatewayOptions options_for(const std::string& address, Duration link_timeout);

  net::Identity identity_;
  std::unique_ptr<os::PrivateFolder> sockets_;
  std::string address_;
  Inbox inbox_;
  std::unique_ptr<net::Gateway> gateway_;  // Destroyed first, because it posts mail.
};

}  // namespace paceline::runtime
