#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <stop_token>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/net/identity.h"

// People join from networks with firewalls and address translation. They cannot open a port for
// each process, and processes move when a host is lost. An open port also lets strangers in, unless
// somebody checks who calls.
//
// Each agent has one gateway, which owns the host's port (ADR 10). All its TCP connections use TLS
// 1.3, and carry one of three things:
//
//   a request and its answer    from anybody with the token, a host's key or the owner's key
//   messages between agents     between two hosts of the map
//   a link between processes    the gateways open it, and pass the socket to their processes
//
// A process knows neither the host's key nor addresses. It dials the socket of its peer, and if
// nobody listens there, that of the gateway. Both gateways check that the nodes in the link's hello
// belong to the two hosts, so a host can speak only for its own processes.
namespace paceline::net {

// A join token says where a gateway listens, and holds the secret that lets a machine join.
struct JoinToken {
  std::string address;  // "192.168.1.20:7077"
  std::string token;
};
// As text, a join token is "ADDRESS:PORT/TOKEN".
std::string to_string(const JoinToken& key);
Result<JoinToken> parse_join_token(std::string_view text);

struct Routes {
  struct Peer {
    HostId id = 0;
    std::string key;      // From Identity::fingerprint().
    std::string address;  // Empty if the host only dials out.
  };
  HostId self = 0;
  std::vector<Peer> peers;
  std::function<std::optional<HostId>(NodeId)> host_of;  // Called on the gateway's thread.
  std::string token;
  std::string owner_key;
  // The other end of each link that the processes of this host will probably open.
  std::vector<HostId> expected_links = {};
};

struct Caller {
  enum class Kind : std::uint8_t { Guest, Host, Owner };  // A guest has only the token.
  Kind kind = Kind::Guest;
  HostId host = 0;         // Set for Kind::Host.
  std::string address;     // IP address as the gateway sees it, without a port.
  std::string token = {};  // The token that a guest has proven. The run may replace it meanwhile.
};

// The gateway's thread calls the handlers. They must not wait.
struct GatewayOptions {
  Identity identity;
  std::string listen;   // Port 0 means any free port. If it is empty, the gateway only dials out.
  std::string sockets;  // Folder in which this host's processes listen (socket_address()).
  // Any thread may call `answer`, once, even after the gateway has ended.
  std::function<void(const Caller& caller, std::string question,
                     std::function<void(std::string)> answer)>
      on_request;
  std::function<void(HostId from, std::string message)> on_message;
  std::function<void(HostId from)> on_traffic;  // Called at most twice a second for each host.
  std::function<void(const std::string& text)> on_warning;
  Duration link_timeout = std::chrono::seconds(15);
};

// Any thread may call a gateway. It refuses everybody until it has routes.
class Gateway {
 public:
  // Returns Refused if it cannot listen at the address.
  static Result<std::unique_ptr<Gateway>> open(GatewayOptions options);
  // Waits up to two seconds for queued bytes to leave, and then closes all connections.
  ~Gateway();
  Gateway(const Gateway&) = delete;
  Gateway& operator=(const Gateway&) = delete;

  std::string address() const;  // With the actual port.
  // Closes each connection that the new routes do not allow.
  void set_routes(Routes routes);
  // Sends a message to that host's agent. It drops the message if the host cannot be reached.
  void send(HostId to, std::string message);

 private:
  class Impl;
  explicit Gateway(std::unique_ptr<Impl> impl);
  std::unique_ptr<Impl> impl_;
};

// A client proves its identity if it has one, and otherwise the token.
struct Credentials {
  std::string token = {};
  std::optional<Identity> identity = {};
  std::string peer_key = {};  // Key that the gateway must prove, if set. Needs an identity.
};

// Sends a request to a gateway, and waits for the answer. It returns NotFound if the machine
// answers but nobody listens at the port, and Refused if the gateway does not know the credentials.
// With `stop` another thread ends the wait early.
Result<std::string> request(const std::string& address, const Credentials& credentials,
                            const std::string& question, Duration timeout,
                            const std::stop_token& stop = {});

struct AnswerTiming {
  Duration first_byte{};  // Time from the request's first byte, without opening the connection.
  // Rate of the second half of the answer, which has the largest bursts. 0 for a short answer.
  double bytes_per_second = 0;
};
struct TimingLimits {
  Duration enough{};  // Time after which the rest of a long answer is not read.
  // If most bytes come in bursts, a longer gap is a wait for TCP's window, and does not count.
  Duration pause{};
};
// Like request(), but it only times the answer.
Result<AnswerTiming> time_request(const JoinToken& run, const std::string& question,
                                  TimingLimits limits, Duration timeout);

// Succeeds if a gateway at that address proves the key. That gateway needs no routes yet.
Status probe(const std::string& address, const std::string& key, Duration timeout);

// These return "unix:PATH". The folder has the mode 0700.
std::string socket_address(const std::string& sockets, NodeId node);
std::string gateway_address(const std::string& sockets);

}  // namespace paceline::net
